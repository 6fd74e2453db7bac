"""Record the jobs of a nested instance while they run, in case it is killed (protocol/job_spool.py)."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.environment import scratch
from pytest_flux.protocol import job_archive, job_spool
from pytest_flux.protocol.eventlog import encode_event
from pytest_flux.protocol.jobspec import system_attributes

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.protocol.eventlog import Event


def own_spool(attributes: Attributes) -> str:
    """Return the path of this nested instance's spool."""
    directory = scratch.find_spools(os.environ, attributes.get("parent-uri") or "")
    return job_spool.spool_path(directory, attributes.get("local-uri") or "")


def is_wanted(path: str) -> bool:
    """Whether a test has asked for spools, and no rc script (client/job_spool.py) already writes this one."""
    return os.path.isdir(os.path.dirname(path)) and not os.path.exists(path)


class Spool:
    """Appends the events of each round of the reactor to the file ``path``.

    ``read`` returns the value of a key in a job's KVS directory, or None.
    """

    def __init__(
        self, path: str, call_soon: Callable[[Callable[[], None]], object], read: Callable[[int, str], str | None]
    ) -> None:
        self._path = path
        self._call_soon = call_soon
        self._read = read
        self._encoder = job_spool.SpoolEncoder()
        self._lines: list[str] = []
        self._finished: list[int] = []

    def record(self, job: Job, event: Event, is_logged: bool) -> None:
        """Note an event of a job."""
        if not is_logged:
            return
        if not self._lines:
            self._call_soon(self._write_lines)
        name, appended = event["name"], self._encoder.appended
        if name == "submit":
            self._lines.append(self._encoder.submitted(job.id, job.jobspec, job.environment))
        elif name == "alloc":
            self._lines.append(appended(job.id, "R", json.dumps(job.R)))
        elif name == "start" and "test" in system_attributes(job.jobspec).get("exec", ()):
            self._lines.append(appended(job.id, job_archive.OUTPUT, ""))
        elif name == "clean" and job.was_started and "test" not in system_attributes(job.jobspec).get("exec", ()):
            self._finished.append(job.id)
        self._lines.append(appended(job.id, "eventlog", encode_event(event)))

    def _write_lines(self) -> None:
        lines, self._lines = self._lines, []
        while self._finished:
            jobid = self._finished.pop()
            for key in job_archive.OUTPUT, job_archive.NESTED:
                if (text := self._read(jobid, key)) is not None:
                    lines.append(self._encoder.appended(jobid, key, text))
        # The test's own jobs must not suffer if the disk is full, or the test has ended.
        with suppress(OSError), open(self._path, "a", encoding="ascii") as file:
            file.write("".join(lines))
