"""The file through which brokers, job shells and commands report findings to the test's process.

It lies in the rundir of the test's instance, and nested instances at any depth share it. Each line is a finding in
JSON. Unlike a request, a write never waits for a broker, and unlike stderr, it changes nothing that a test checks.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress

from pytest_flux.environment import scratch
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.findings import Finding, report
from pytest_flux.findings.failed_calls import FailedCalls
from pytest_flux.system import line_log
from pytest_flux.system.unpatched import _thread, os

_MAX_FACT = 2000
_LOST = Finding(
    "records-lost",
    "the disk of the run directory was full, so a finding or a rejected submission was not recorded",
    "free some space, or set TMPDIR to another file system",
)


def path_of(environ: Mapping[str, str], uri: str) -> str:
    """Return the file for a process that has the environment ``environ`` and runs in the instance at ``uri``."""
    return f"{os.path.dirname(scratch.find_spools(environ, uri))}/{scratch.FINDINGS}"


def append(path: str, finding: Finding, *, create: bool = False) -> bool:
    """Add a finding to the file. Return False if that fails, as it does in an instance that belongs to no test."""
    line = json.dumps(finding.dated()._replace(fact=finding.fact[:_MAX_FACT]))
    try:
        line_log.append(path, line.encode(), create=create)
    except OSError as error:
        if error.errno in line_log.NO_SPACE:
            line_log.mark_loss(f"{os.path.dirname(path)}/{scratch.FINDINGS}")
        return False
    return True


def record(finding: Finding, environ: Mapping[str, str] | None = None) -> bool:
    """Report a finding from a command, or for a task with the environment ``environ``. See :func:`append`."""
    environ = os.environ if environ is None else environ
    uri = instance_uri(environ)
    return append(path_of(environ, uri), finding) if uri else False


def read_file(path: str) -> list[Finding]:
    """Return the findings in a file, without reporting them."""
    with suppress(OSError):
        return _decode(line_log.LineReader(path).read())
    return []


def _decode(lines: list[bytes]) -> list[Finding]:
    found = []
    for line in lines:
        # A full disk may have cut a line short.
        with suppress(ValueError):
            found.append(Finding(*json.loads(line)))
    return found


class FindingLog:
    """Reads the file of one instance, and passes the findings to :func:`report`."""

    def __init__(self) -> None:
        self.unreported: list[Finding] = []
        """The findings that were read outside pytest, or withheld."""
        self.withheld: tuple[str, ...] = ()
        """The codes that ``stop()`` raises, so that they must not fail the test as well."""
        self.remedies: Mapping[str, str] = {}
        """The remedies, by code, that depend on how the instance was started."""
        self.failed_calls = FailedCalls()
        self._path = ""
        self._reader = line_log.LineReader("")
        self._is_exclusive = False
        # The watch for stuck tests reads in a thread of its own.
        self._lock = _thread.RLock()

    def open(self, uri: str, *, exclusive: bool) -> None:
        """Start reading. Unless the instance is ``exclusive`` to this process, skip the findings so far."""
        if self in _open_logs:
            return
        self.unreported.clear()
        # The link to a long rundir may disappear before we close.
        directory = os.path.realpath(os.path.dirname(path_of({}, uri)))
        self._path, self._is_exclusive = f"{directory}/{scratch.FINDINGS}", exclusive
        # Tests that break the instance or fill its disk must still be able to run.
        with suppress(OSError):
            os.close(os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600))
            self._reader = line_log.LineReader(self._path)
            if not exclusive:
                self._reader.read()
            self.failed_calls.open(directory, exclusive=exclusive)
            _open_logs.append(self)

    def read(self) -> None:
        """Report the new findings. An incomplete last line is left for later."""
        with self._lock, suppress(OSError):
            for finding in _decode(self._reader.read()):
                self.add(finding)
            if line_log.take_loss(self._path):
                self.add(_LOST)

    def add(self, finding: Finding) -> None:
        """Report a finding about this instance, or keep it in ``unreported``."""
        remedy = self.remedies.get(finding.code, finding.remedy)
        if finding.code in self.withheld or not report(finding._replace(remedy=remedy)):
            self.unreported.append(finding)

    def close(self) -> None:
        """Report the remaining findings, and remove the file if it is ours."""
        if self in _open_logs:
            _open_logs.remove(self)
            self.failed_calls.close()
            self.read()
            if self._is_exclusive:
                with suppress(OSError):
                    line_log.remove(self._path)


_open_logs: list[FindingLog] = []


def read_all() -> None:
    """Report the new findings of all running instances."""
    for log in _open_logs[:]:
        log.read()
