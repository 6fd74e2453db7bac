"""Findings about processes that cannot continue, from what Linux shows in /proc. Nothing here signals a process."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.clock.inspection.descriptions import name_process
from pytest_flux.clock.inspection.job_pipes import file_in_use, is_shell
from pytest_flux.findings import Finding
from pytest_flux.findings.rejection_log import job_of
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.system import process_table
from pytest_flux.system.process_table import open_files, parent_of
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job

END_THE_INPUT = "close the stdin of its `flux run`, or give it a file with input= or --input, such as /dev/null"

_MOST_NAMES = 4
_MOST_PROCESSES = 100
_LONG_SLEEP = 20.0
"""A shorter `sleep` is more likely to be the pause of a polling loop."""

_OBSTACLES = {
    b"wait_for_partner": "is opening a FIFO whose other end nobody has opened",
    b"fifo_open": "is opening a FIFO whose other end nobody has opened",
    b"lock_inode_wait": "is waiting for a file lock that is held elsewhere",
    b"fcntl_setlk": "is waiting for a file lock that is held elsewhere",
    b"signal_stop": "has been suspended by a signal, and needs SIGCONT",
}
"""By part of the name of the kernel function in which a process waits."""


def of_programs(pids: Sequence[int]) -> Iterator[Finding]:
    """Examine some processes, and the pipes to their ancestors."""
    for pid in pids[:_MOST_PROCESSES]:
        function = process_table.read_file(pid, "wchan")
        if b"pipe_write" in function and (reader := _owner_of_pipe(pid)):
            stream = "stderr" if file_in_use(pid) == open_files(pid, "2") != open_files(pid, "1") else "output"
            fact = (
                f"{name_process(pid)} cannot write its {stream}, because {_name(reader)} does not read the full pipe"
            )
            yield Finding("unread-pipe", fact, "read each pipe while waiting, as communicate() does, or use a file")
        elif _reads_stdin(pid) and (writer := _owner_of_pipe(pid)):
            fact = f"{name_process(pid)} is reading its stdin, which {_name(writer)} keeps open"
            # An idle server looks the same.
            yield Finding("awaiting-input", fact, is_guess=True)
        elif obstacle := next((text for name, text in _OBSTACLES.items() if name in function), ""):
            yield Finding("process-blocked", f"{name_process(pid)} {obstacle}")


def _reads_stdin(pid: int) -> bool:
    # The streams of tasks are sockets.
    function = process_table.read_file(pid, "wchan")
    return (b"pipe_read" in function or b"unix_stream" in function) and file_in_use(pid) == open_files(pid, "0")


def _owner_of_pipe(pid: int) -> int:
    """The ancestor that has the other end of the pipe on which a process is blocked; 0 if that is not the user's."""
    pipe = file_in_use(pid)
    while pid != os.getpid() and (pid := parent_of(pid)) and not _is_part_of_flux(pid):
        # Intermediate shells have the same end as one of their standard streams.
        if pipe & (open_files(pid) - open_files(pid, "012")):
            return pid
    return 0


def _is_part_of_flux(pid: int) -> bool:
    return process_table.name_of(pid).startswith(("flux-shell", "flux-broker", "flux-start"))


def _name(pid: int) -> str:
    return "the test's process" if pid == os.getpid() else name_process(pid)


def list_of_job(job: Job) -> list[int]:
    """The processes of a job's tasks or script, without those of its steps."""
    # Ids are unique only within an instance, so the socket must match too.
    rundirs = {False: job._source.rundirs()[-1], True: job._source.nested(job.id).rundirs()[-1]}
    found = []
    for pid in process_table.with_environment([os.fsencode(each) for each in rundirs.values()]):
        environ = dict(
            each.partition("=")[::2] for each in os.fsdecode(process_table.environment_of(pid)).split("\0")
        )
        is_script = "FLUX_JOB_ID" not in environ
        is_here = os.path.dirname(environ.get("FLUX_URI", "")).endswith(rundirs[is_script])
        if is_here and job_of(environ) == job.id and not _is_part_of_flux(pid):
            found.append(pid)
    return sorted(found)


def of_job(job: Job, pids: list[int]) -> Iterator[Finding]:
    """Examine the processes of a running job. Each fact completes the sentence "the job is ..."."""
    has_task = any(is_shell(parent_of(pid)) for pid in pids)
    if pids and not has_task and process_table.has_proc() and not _has_broker(job):
        fact = f"kept running by the background {name_process(pids[0])}, although its command has exited"
        remedy = "stop that process before the command exits, or redirect its output and pass -o pmi=off"
        yield Finding("background-process", fact, remedy)
        return
    inputs = {file for pid in pids if parent_of(pid) not in pids for file in open_files(pid, "0")}
    if reader := next((pid for pid in pids if _reads_stdin(pid) and open_files(pid, "0") <= inputs), 0):
        fact = f"waiting for input: {name_process(reader)} is reading the job's stdin"
        yield Finding("awaiting-input", fact, END_THE_INPUT)
    yield from (each._replace(fact=f"blocked: {each.fact}") for each in of_programs(pids))


def _has_broker(job: Job) -> bool:
    """Whether a job runs a nested instance, whose script is no child of the job shell."""
    return job._current().is_instance and is_served(f"{job._source.nested(job.id).rundirs()[-1]}/local-0")


def runs(pid: int, path: str) -> bool:
    """Whether a process runs the script at ``path``."""
    return os.fsencode(path) in process_table.command_of(pid).split(b"\0")[:3]


def is_computing(pid: int) -> bool:
    """Whether a process is using the CPU. A `flux` command does not count, because it may be polling for a job."""
    words = process_table.command_of(pid).split(b"\0")[:3]
    is_flux = any(os.path.basename(word).startswith(b"flux") for word in words)
    return not is_flux and process_table.read_status(pid)[:1] == [b"R"]


def is_long_sleep(pid: int) -> bool:
    """Whether a process is a `sleep` command that will end, but not soon."""
    with suppress(ProtocolError, ValueError):
        program, duration = os.fsdecode(process_table.command_of(pid)).split("\0")[:2]
        return os.path.basename(program) == "sleep" and _LONG_SLEEP <= parse_duration(duration) < math.inf
    return False


def describe(pids: list[int]) -> str:
    """Name the first few processes, for the end of a sentence."""
    return f", with {', '.join(map(name_process, pids[:_MOST_NAMES]))}" if pids else ""
