"""The submissions that embedded brokers have recorded (embedded/broker/jobs/submission_log.py)."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, BinaryIO

from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_spool import SUBMISSIONS
from pytest_flux.protocol.jobspec import Jobspec, decode_jobspec, system_attributes
from pytest_flux.protocol.signed_jobspec import unwrap_none
from pytest_flux.system.unpatched import open
from pytest_flux.verify.site import Site

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class Submission:
    """One line of the log. Raises ValueError, LookupError or TypeError if the request contains no jobspec.

    ``data`` is the jobspec as it was sent. ``error`` is the reason if the test's instance rejected it.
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
        self.parent: str | None = entry["parent"]
        self.site = Site(**entry["site"])
        job = "a rejected job" if self.error else f"job {f58(entry['jobid'])}"
        self.title = f"{job} inside job {self.parent}" if self.parent else job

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
        return json.dumps([jobspec, self.urgency, self.flags, self.is_guest, self.error])

    def constrains(self, operator: str) -> bool:
        """Whether the constraints (RFC 31) use this operator at any depth."""
        return f'"{operator}":' in json.dumps(self.system.get("constraints"))


def _is_ordinary(value: object) -> bool:
    return isinstance(value, str) and value.isascii()


class Recorder:
    """Makes instances record their submissions, and reads them."""

    def __init__(self) -> None:
        self._files: dict[Lifecycle, BinaryIO] = {}
        self._lines: list[str] = []

    def watch(self, lifecycle: Lifecycle) -> None:
        """Record the submissions to an embedded instance from now on."""
        if lifecycle in self._files:
            with self._files.pop(lifecycle) as file:
                self._read(file)
        # The file stays open, so that we can still read it after the instance has removed its directory.
        self._files[lifecycle] = open(f"{lifecycle.history.spools}/{SUBMISSIONS}", "a+b")

    def take(self) -> list[str]:
        """Return the lines that were recorded since the last call."""
        for lifecycle, file in list(self._files.items()):
            self._read(file)
            if not lifecycle.is_running:
                self._files.pop(lifecycle).close()
        lines, self._lines = self._lines, []
        return lines

    def _read(self, file: BinaryIO) -> None:
        *lines, incomplete = file.read().decode().split("\n")
        file.seek(file.tell() - len(incomplete))
        self._lines += lines

    def close(self) -> None:
        """Close all files."""
        while self._files:
            self._files.popitem()[1].close()
