"""Describe a job for people: its command, state, reason for waiting, exceptions, output and inner jobs.

When a job hangs or fails, users first see a TimeoutError or a failed test, and the information that they need is
spread over five services, an output file and perhaps a nested instance. We ask all of them, each with a short
timeout, because parts of the instance may no longer respond. Missing information is left out, but we say so
if that is the job's output.
"""

from __future__ import annotations

import json
import shlex
import stat
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from pytest_flux.client.control_connection import connect
from pytest_flux.client.job_archive import archived_flux, nested_uri, read_key
from pytest_flux.client.job_directory import directory_of_brokers, job_directory
from pytest_flux.client.job_follow import JobResult
from pytest_flux.client.mpi_mismatch import find_mismatch
from pytest_flux.client.output_end import read_end
from pytest_flux.client.pending_reason import why_active
from pytest_flux.client.uri import local_uri
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.job_request import command_of, counted, name_of, script_of, with_updates
from pytest_flux.protocol.job_state import INACTIVE, result_name, state_name
from pytest_flux.protocol.jobspec import Jobspec, system_attributes
from pytest_flux.protocol.stdlog import LOG_WARNING
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.sandbox.output_files import locate_output
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import _thread, open, os

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux

_STANDS_STILL = "time stands still until the test moves it (clock='manual')"

ClockDetail = Literal["all", "holds", "none"]
"""What to say about a virtual clock. A test that moves it needs the holds, but no advice to move it."""

_TIMEOUT = 2.0
_MAX_OUTPUT = 4000
_MAX_BYTES = 4 * _MAX_OUTPUT + 4
"""We read more than is shown, so that the cut is marked. A character has at most four bytes."""
_MAX_COMMAND = 500
_MAX_INNER_JOBS = 5
_NOT_FOUND = 127
_FAILURES = (OSError, ProtocolError, LookupError, TypeError, ValueError, AttributeError)


def tell(
    flux: Flux,
    jobid: int,
    job: dict[str, Any] | None = None,
    *,
    with_steps: bool = True,
    clock: ClockDetail = "all",
    find_base: Callable[[], str] | None = None,
) -> str:
    """Describe a job in several lines. ``job`` holds its attributes from `job-list`, if the caller knows them.

    ``find_base`` returns the directory of the job's brokers, which cannot be asked once they have exited.
    """
    find_base = find_base or partial(directory_of_brokers, flux)
    if job is None:
        request = {"id": jobid, "attrs": ["all"]}
        job = _quietly(lambda: flux.rpc("job-list.list-id", request).get(_TIMEOUT)["job"], {})
    return "\n".join(_lines(flux, jobid, job or {}, with_steps, clock, find_base))


def _lines(
    flux: Flux, jobid: int, job: dict[str, Any], with_steps: bool, clock: ClockDetail, find_base: Callable[[], str]
) -> Iterator[str]:
    request = {"id": jobid, "keys": ["eventlog", "jobspec"], "flags": 0}
    values = _quietly(lambda: flux.rpc("job-info.lookup", request).get(_TIMEOUT), {})
    events = _quietly(lambda: decode_eventlog(values["eventlog"]), [])
    jobspec = _quietly(lambda: with_updates(json.loads(values["jobspec"]), events), {})
    name = job.get("name") or _quietly(lambda: name_of(jobspec), "?")
    state = _state(flux, job, jobspec, events, clock) if job.get("state") else _logged_state(jobid, events)
    yield f"{name}: {state}"
    yield from _quietly(lambda: [_command(jobspec)], [])
    yield from _quietly(lambda: list(_causes(JobResult(jobid, events), jobspec, job)), [])
    for event in events:
        if event["name"] == "exception":
            context = event["context"]
            text = f"exception {context['type']}, severity {context['severity']}: {context.get('note', '')}"
            yield text.rstrip(" :")
    directory = _quietly(lambda: job_directory(system_attributes(jobspec).get("cwd"), find_base), "")
    output = _quietly(lambda: _output(flux, jobid, directory, events), {})
    for title, text in output.items():
        if text := text.rstrip("\n"):
            yield f"{title}:"
            yield text if len(text) <= _MAX_OUTPUT else f"[...]{text[-_MAX_OUTPUT:]}"
    if mismatch := _quietly(lambda: find_mismatch(jobspec, job.get("ntasks", 1), "".join(output.values())), None):
        yield f"hint: {mismatch}"
    if with_steps:
        yield from _quietly(lambda: _inner_jobs(flux, jobid, events, clock, directory), [])


def _command(jobspec: Jobspec) -> str:
    script = script_of(jobspec)
    text = shlex.join(command_of(jobspec)) if script is None else script.rstrip()
    text = text if len(text) <= _MAX_COMMAND else f"{text[:_MAX_COMMAND]}[...]"
    return f"command: {text}" if script is None else f"script:\n{_indented(text)}"


def _causes(result: JobResult, jobspec: Jobspec, job: dict[str, Any]) -> Iterator[str]:
    """The parts of the request that explain a job's result."""
    if result.status == "TIMEOUT":
        if duration := job.get("duration") or system_attributes(jobspec).get("duration"):
            yield f"time limit: {format_duration(duration)}"
        else:
            yield "time limit: none of its own, so that of the enclosing job applies"
    program, *arguments = command_of(jobspec)
    if result.status == "FAILED" and result.exit_code == _NOT_FOUND and (advice := suggest_words(program, arguments)):
        yield advice


def suggest_words(program: str, arguments: Sequence[str] = ()) -> str:
    """Advice for a missing program whose name looks like a whole command line; otherwise nothing."""
    words = _quietly(lambda: shlex.split(program), [])
    if len(words) < 2 or len(program) > _MAX_COMMAND or os.path.exists(program):
        return ""
    return f"{program!r} was taken as the name of a program; pass each word separately: {[*words, *arguments]!r}"


def _indented(text: str) -> str:
    return "\n".join(f"    {line}".rstrip() for line in text.split("\n"))


# -- output


def _output(flux: Flux, jobid: int, directory: str, events: list[Any]) -> dict[str, str]:
    """The job's output so far, by the name of the stream or file."""
    if not events:
        # The instance does not respond, or does not know the job.
        return {}
    try:
        log = read_end(flux, jobid, stdout=_MAX_BYTES, stderr=_MAX_BYTES)
    except (OSError, ProtocolError) as error:
        return {"output": f"(could not be read: {str(error) or 'the instance has not responded'})"}
    streams: dict[str, list[bytes]] = {}
    files: dict[str, list[str]] = {}
    redirects: dict[str, dict[str, Any]] = {}
    logged: dict[str, None] = {}
    for event in log:
        if event["name"] == "data":
            piece = decode_io(event["context"])
            streams.setdefault(piece.stream, []).append(piece.data)
        elif event["name"] == "log" and event["context"].get("level", 0) <= LOG_WARNING:
            # The note of an exception often lacks the path and the true error. Every shell logs the same lines.
            logged[str(event["context"].get("message"))] = None
        elif event["name"] == "redirect":
            path = os.path.join(directory, event["context"]["path"])
            redirects[path] = event["context"]
            files.setdefault(path, []).append(event["context"]["stream"])
    output = {stream: b"".join(pieces).decode(errors="replace") for stream, pieces in streams.items()}
    for path, names in files.items():
        # The files of a remote instance are on another host.
        is_here = flux.uri.startswith("local://") and os.path.isabs(path)
        tail = _tail(path, redirects[path]) if is_here else "(not read)"
        output[f"{' and '.join(dict.fromkeys(names))} (written to {path})"] = tail
    notes = {event["context"].get("note") for event in events if event["name"] == "exception"}
    return {"log of the job shell": "\n".join(line for line in logged if line not in notes), **output}


def _tail(path: str, redirect: dict[str, Any]) -> str:
    """The end of an output file, or a note that says why there is none."""
    try:
        path = locate_output(redirect, path)
        # Reading a FIFO or a device could block, or take data from the intended reader.
        if not stat.S_ISREG((status := os.stat(path)).st_mode):
            return "(not a regular file)"
        with open(path, "rb") as file:
            file.seek(max(status.st_size - _MAX_BYTES, 0))
            return file.read(_MAX_BYTES).decode(errors="replace").rstrip("\n") or "(empty)"
    except OSError as error:
        return "(one file for each task or node)" if "{{" in path else f"({error.strerror})"


# -- the jobs inside a batch job or an allocation


def _inner_jobs(flux: Flux, jobid: int, events: list[Any], clock: ClockDetail, directory: str) -> list[str]:
    """Describe the inner jobs that have failed or have not finished."""
    uri = nested_uri(events)
    if uri is None:
        return []
    if not any(event["name"] == "finish" for event in events) and is_served(local_uri(uri).removeprefix("local://")):
        with connect(local_uri(uri), _TIMEOUT) as inner:
            listed = sorted(inner.jobs.list(timeout=_TIMEOUT), key=lambda job: job["id"])
            return _tell_some([(inner, job["id"]) for job in listed if not job.get("success")], clock, directory)
    archive = job_archive.decompress(read_key(flux, jobid, job_archive.NESTED, _TIMEOUT) or "")
    jobs = [(archived_flux(record), each) for each, record in sorted(job_archive.decode_jobs(archive).items())]
    return _tell_some(
        [(inner, each) for inner, each in jobs if not inner.jobs.so_far(each).success], clock, directory
    )


def _tell_some(jobs: list[tuple[Flux, int]], clock: ClockDetail, directory: str) -> list[str]:
    lines = [
        f"inner job {f58(jobid)}:\n{_indented(tell(flux, jobid, clock=clock, find_base=lambda: directory))}"
        for flux, jobid in jobs[:_MAX_INNER_JOBS]
    ]
    if len(jobs) > _MAX_INNER_JOBS:
        lines.append(f"and {counted(len(jobs) - _MAX_INNER_JOBS, 'more inner job')}")
    return lines


# -- the state, and the reason for waiting


def _logged_state(jobid: int, events: list[Any]) -> str:
    """The state of a job that job-list does not know, such as an archived one."""
    result = JobResult(jobid, events)
    if result.state == "INACTIVE":
        return _ending(result.status, result.waitstatus, has_succeeded=result.succeeded)
    return result.state if events else "unknown to job-list"


def _ending(result: str, waitstatus: int | None, *, has_succeeded: bool) -> str:
    """A job whose tasks have never finished has no exit code. Its exception is shown separately."""
    if waitstatus is None:
        return result.lower()
    return f"{result.lower()}, exit code {exit_code(waitstatus) or int(not has_succeeded)}"


def _state(flux: Flux, job: dict[str, Any], jobspec: Jobspec, events: list[Any], detail: ClockDetail) -> str:
    if job["state"] == INACTIVE:
        return _ending(result_name(job["result"]), job.get("waitstatus"), has_succeeded=bool(job.get("success")))
    why = _quietly(lambda: why_active(flux, job, jobspec, events, _TIMEOUT).fact, "")
    clock = {} if detail == "none" else _quietly(lambda: clock_state(flux), {})
    if detail == "all" and clock.get("is_stopped"):
        why = f"{why}; {_STANDS_STILL}" if why else _STANDS_STILL
    name = state_name(job["state"])
    line = f"{name}, {why}" if why else name
    return f"{line}\n{clock['text']}" if clock.get("text") else line


def clock_state(flux: Flux) -> dict[str, Any]:
    """What holds the virtual clock, apart from this thread. Raises FluxError if the instance has none."""
    flux.rpc("attr.get", {"name": "clock.mode"}).get(_TIMEOUT)
    return flux.rpc("clock.holds", {"thread": _thread.get_native_id()}, nodeid=0).get(_TIMEOUT)


def _quietly(ask: Callable[[], Any], otherwise: Any) -> Any:  # noqa: ANN401
    try:
        return ask()
    except _FAILURES:
        return otherwise
