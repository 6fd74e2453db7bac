"""The submissions that embedded brokers have recorded (embedded/broker/jobs/submission_log.py)."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, BinaryIO

from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.protocol.job_spool import SUBMISSIONS
from pytest_flux.protocol.jobspec import Jobspec, decode_jobspec, system_attributes
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.system.unpatched import open, os
from pytest_flux.verify.site import Site

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class Submission:
    """One line of the log. Raises ValueError, LookupError or TypeError if the request contains no jobspec.

    ``data`` is the jobspec as it was sent. ``error`` is the reason if the test's instance rejected it.
    ``parents`` are the enclosing jobs, outermost first. ``address`` identifies the job among those of all instances.
    """

    def __init__(self, line: str) -> None:
        entry = json.loads(line)
        request = json.loads(entry["request"])
        self.data, _ = unwrap_none(str(request["J"]))
        self.jobspec = decode_jobspec(self.data)
        self.system = system_attributes(self.jobspec)
        self.urgency, self.flags = int(request["urgency"]), int(request["flags"])
        self.is_guest: bool = entry["is_guest"]
        self.error: str = entry["error"]
        self.parents = [parse_fluid(name) for name in entry["parents"].split("/") if name]
        self.address = (entry["log"], *self.parents, entry["jobid"])
        self.site = Site(**entry["site"])
        job = "a rejected job" if self.error else f"job {f58(entry['jobid'])}"
        self.title = f"{job} inside job {f58(self.parents[-1])}" if self.parents else job

    def without(self, *names: str, **changes: object) -> Jobspec:
        """The jobspec without these system attributes, and with the changed ones."""
        if not self.system:
            return self.jobspec
        system = {name: value for name, value in self.system.items() if name not in names}
        return {**self.jobspec, "attributes": {**self.jobspec["attributes"], "system": system | changes}}

    def key(self) -> str:
        """A text that is equal for identical requests. Directories and ordinary variables differ in every test."""
        environment: Any = self.system.get("environment")
        if isinstance(environment, dict):
            environment = [item for item in environment.items() if not _is_ordinary(item[1])]
        jobspec = self.without(environment=environment, cwd=_is_ordinary(self.system.get("cwd")))
        return json.dumps([jobspec, self.urgency, self.flags, self.is_guest, self.error, bool(self.parents)])

    def constrains(self, operator: str) -> bool:
        """Whether the constraints (RFC 31) use this operator at any depth."""
        return f'"{operator}":' in json.dumps(self.system.get("constraints"))


def _is_ordinary(value: object) -> bool:
    return isinstance(value, str) and value.isascii()


class Recorder:
    """Makes instances record their submissions, and reads them."""

    def __init__(self) -> None:
        self._logs: dict[str, tuple[Lifecycle, BinaryIO]] = {}
        self._lines: list[str] = []

    def watch(self, lifecycle: Lifecycle) -> None:
        """Record the submissions to an embedded instance from now on, until it stops."""
        path = f"{lifecycle.rundir}/{SUBMISSIONS}"
        if path in self._logs:
            with self._logs.pop(path)[1] as file:
                self._read(file)
        # The file stays open, so that we can still read it after the instance has removed its directory.
        self._logs[path] = lifecycle, open(path, "a+b")

    def take(self) -> list[str]:
        """Return the lines that were recorded since the last call."""
        for path, (lifecycle, file) in list(self._logs.items()):
            self._read(file)
            if not lifecycle.is_running:
                self._drop(path)
        lines, self._lines = self._lines, []
        return lines

    def _read(self, file: BinaryIO) -> None:
        *lines, incomplete = file.read().decode().split("\n")
        file.seek(file.tell() - len(incomplete))
        self._lines += lines

    def _drop(self, path: str) -> None:
        lifecycle, file = self._logs.pop(path)
        file.close()
        # The rundir may outlive the run. Only an instance that other workers share must go on recording.
        if lifecycle.can_be_restored:
            with suppress(FileNotFoundError):
                os.unlink(path)

    def close(self) -> None:
        """Stop recording."""
        for path in list(self._logs):
            self._drop(path)
