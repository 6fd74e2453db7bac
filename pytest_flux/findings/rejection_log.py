"""The file in which embedded brokers and their commands record the submissions that they reject.

A rejected submission leaves no job, and scripts and tools often swallow its message. The file lies with the spools of
nested instances (``protocol/job_spool.py``), so all levels share it, and it is written only while a test is running.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from pytest_flux.environment import scratch
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.system import line_log
from pytest_flux.system.unpatched import os, time

FILE = "rejections"
_MAX_TEXT = 1000
_BATCH = "flux batch"


class Rejection(NamedTuple):
    """A submission that did not become a job.

    ``reason`` is Flux's message. ``command`` is the job's command, or the `flux` command line if that was invalid.
    For a batch job, whose command line the broker does not know, it is ``flux batch (job name: NAME)``.
    ``jobid`` is the id of the job that made the submission, or None if it came from outside all jobs.
    """

    command: str
    reason: str
    jobid: int | None

    def __str__(self) -> str:
        where = "" if self.jobid is None else f" in job {f58(self.jobid)}"
        subject = f"`{self.command}`"
        # A real command line has quotes around a parenthesis.
        if self.command.startswith(f"{_BATCH} ("):
            subject = f"`{_BATCH}`{self.command.removeprefix(_BATCH)}"
        return f"{subject}{where} was rejected: {self.reason}"


def batch_command(name: str) -> str:
    """The ``command`` of a rejected batch job."""
    return f"{_BATCH} (job name: {name})"


def job_of(environ: Mapping[str, object]) -> int | None:
    """The id of the job whose task or script has this environment."""
    try:
        return parse_fluid(str(environ.get("FLUX_JOB_ID") or environ["FLUX_ENCLOSING_ID"]))
    except (KeyError, ProtocolError):
        return None


def record(directory: str, command: str, reason: str, jobid: int | None, when: float, highest: int = 0) -> None:
    """Append a rejection to the file in ``directory``, if a test has created that directory.

    ``highest`` is the highest job id of the test's instance, if it is known. It orders events of one virtual instant.
    """
    line = json.dumps([command[:_MAX_TEXT], reason[:_MAX_TEXT], jobid, when, highest])
    try:
        line_log.append(f"{directory}/{FILE}", line.encode(), create=True)
    except OSError as error:
        if error.errno in line_log.NO_SPACE:
            line_log.mark_loss(f"{os.path.dirname(directory)}/{scratch.FINDINGS}")


def record_command(name: str, arguments: Sequence[str], message: str) -> None:
    """Record that this process, the command `flux NAME`, has rejected its arguments with ``message``."""
    if (uri := instance_uri(os.environ)) and "--dry-run" not in arguments:
        reason = "; ".join(line for line in message.splitlines() if not line.startswith("usage: "))
        command = shlex.join(["flux", name, *arguments])
        record(scratch.find_spools(os.environ, uri), command, reason, job_of(os.environ), time.time())


def read(directory: str) -> list[Rejection]:
    """Return the rejections so far."""
    return [Rejection(*fields[:3]) for fields in _read_lines(directory)]


def read_times(directory: str) -> dict[str, tuple[float, int]]:
    """Return the time at which each command was last rejected, and the highest job id at that time."""
    return {command: (when, highest) for command, _, _, when, highest in _read_lines(directory)}


def _read_lines(directory: str) -> list[Any]:
    found = []
    with suppress(FileNotFoundError):
        for line in line_log.LineReader(f"{directory}/{FILE}").read():
            # A full disk may have cut a line short.
            with suppress(ValueError):
                found.append(json.loads(line))
    return found
