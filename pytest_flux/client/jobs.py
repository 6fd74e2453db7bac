"""The jobs of an instance: submit, watch, control and list them.

Reading ``flux.jobs`` sends no request. Methods accept a job id in any form (RFC 19), or an object with an ``id``.
Errors are FluxError with the errno and text of the service: ENOENT for an unknown job, EINVAL for a malformed jobspec
or a request that comes too late, EPERM for another user's job.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable, Iterator, Mapping, Sequence

from pytest_flux.client.hints import Hinting, nearest
from pytest_flux.client.job_follow import (
    CANCEL_TOPIC,
    EXEC,
    MAIN,
    WAIT_FOR_CREATION,
    JobFollower,
    JobOutput,
    JobResult,
    OutputLog,
    check_event,
    events_of,
    reaching,
    watch_log,
)
from pytest_flux.client.job_listing import list_jobs
from pytest_flux.client.timeouts import ROUND_TRIP, allows_no_time, optional_seconds
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import f58, parse_fluid
from pytest_flux.protocol.job_state import URGENCY_DEFAULT, with_names
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.signed_jobspec import sign_none
from pytest_flux.system.unpatched import os, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Protocol

    from pytest_flux.client.connection import Connection, Rpc
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.protocol.eventlog import Event

    class HasId(Protocol):
        """An object with a job id: a submitted job, a job of a dump, or a job's result."""

        @property
        def id(self) -> int:
            """The id."""

    class HasJobspec(Protocol):
        """An object with a jobspec, such as the ``Jobspec`` of Flux's own bindings."""

        @property
        def jobspec(self) -> dict[str, Any]:
            """The jobspec as a JSON object (RFC 14)."""

    JobId = int | str | HasId
    Jobspec = Mapping[str, Any] | str | bytes | HasJobspec


ANY_USER = 0xFFFFFFFF
ANY_JOB = -1

_LAST_EVENTS = {MAIN: "clean", EXEC: "done"}
_LAST_LOOK = 2.0
"""Seconds for the last request of a wait that has timed out, which checks whether the job has finished anyway."""


def signed_request(jobspec: Jobspec, urgency: int, flags: int) -> dict[str, Any]:
    """The request to submit a jobspec (RFC 14, as object or JSON text), signed for our user."""
    return {"J": sign_none(_encoded(jobspec), os.getuid()), "urgency": urgency, "flags": flags}


def submit_again(error: FluxError, uri: str, jobspec: Jobspec, urgency: int, flags: int) -> int:
    """Submit a job with a signature if ``error`` says that it needs one, and return its id. Raises FluxError."""
    from pytest_flux.client.system_instance import submit_signed, wants_signature

    if not wants_signature(error):
        raise error
    return submit_signed(uri, _encoded(jobspec), urgency, flags)


def _encoded(jobspec: Any) -> bytes:  # noqa: ANN401 - of any type, as programs are wrong
    if isinstance(jobspec, bytes):
        return jobspec
    if isinstance(jobspec, str) and jobspec.lstrip()[:1] == "{":
        return jobspec.encode("utf-8", "surrogateescape")
    jobspec = getattr(jobspec, "jobspec", jobspec)
    if isinstance(jobspec, str) or not hasattr(jobspec, "keys"):
        how = "flux_instance.submit() and jobs.run() take a command"
        raise TypeError(f"submit({jobspec!r}): expected a jobspec (RFC 14); {how}")
    return encode_json(dict(jobspec)).rstrip(b"\0")


def job_id(job: JobId) -> int:
    """The id of a job as a number."""
    found = getattr(job, "id", job)
    if isinstance(found, str):
        return parse_fluid(found)
    if not isinstance(found, int):
        raise TypeError(f"{job!r}: expected a job or job id")
    return found


def signal_number(signum: int | str) -> int:
    """The number of a signal, which may be given as number or name (``TERM``, ``SIGTERM``). Raises ValueError."""
    if isinstance(signum, int):
        return int(signum)
    from pytest_flux.system.unpatched import signal

    names = signal.Signals.__members__
    name = f"SIG{signum.upper().removeprefix('SIG')}"
    if name not in names:
        raise ValueError(f"signal {signum!r}: {nearest(name, names)}")
    return int(names[name])


_OTHER_NAMES = {
    "run()": "execute call output_of",
    "list()": "list_jobs jobs all active ps",
    "raise_exception()": "exception fail",
    "cancel()": "stop terminate abort",
    "result()": "status state returncode join",
}


class Jobs(Hinting):
    """Low-level access to an instance's jobs.

    Attributes that are not described here are internal.
    """

    _others = _OTHER_NAMES

    def __init__(self, flux: Connection) -> None:
        self.flux = flux

    # -- submission

    def begin_submit(self, jobspec: Jobspec, *, urgency: int = URGENCY_DEFAULT, flags: int = 0) -> Rpc:
        """Send a jobspec (RFC 14, as object or JSON text) without waiting. The answer is ``{id}``."""
        return self.flux.rpc("job-ingest.submit", signed_request(jobspec, urgency, flags))

    def submit(self, jobspec: Jobspec, *, urgency: int = URGENCY_DEFAULT, flags: int = 0) -> int:
        """Submit a job. Returns its id."""
        try:
            return int(self.begin_submit(jobspec, urgency=urgency, flags=flags).get()["id"])
        except FluxError as error:
            return submit_again(error, self.flux.uri, jobspec, urgency, flags)

    def run(self, command: list[str], *, timeout: Timeout | None = None, **how: Any) -> JobOutput:  # noqa: ANN401
        """Run a command as a job, and return its output. Raises JobFailed, and TimeoutError.

        The default ``timeout`` is that of the handle. After a timeout, the job continues to run.
        ``how`` are arguments of :func:`pytest_flux.client.jobspec.from_command`.
        """
        from pytest_flux.client.jobspec import from_command

        timeout = optional_seconds(timeout)
        follower, output, result = self._collect(self.submit(from_command(command, **how)))
        self._finish(follower, timeout)
        result.check()
        return output

    # -- watching

    def watch(
        self, jobid: JobId, path: str = MAIN, *, wait: bool = False, timeout: Timeout | None = None
    ) -> Iterator[Event]:
        """The events of one log of the job, until the log is complete. Raises TimeoutError after ``timeout``.

        With ``wait``, the log need not exist yet. Leaving the iteration ends the request. Events that have already
        happened are yielded even if ``timeout`` is 0.
        """
        timeout, seen = optional_seconds(timeout), 0
        deadline = None if timeout is None else time.monotonic() + timeout
        rpc = watch_log(self.flux, job_id(jobid), path, WAIT_FOR_CREATION if wait else 0)
        try:
            while True:
                left = None if deadline is None else deadline - time.monotonic()
                try:
                    # Check the deadline here: get() does not time out while events keep coming.
                    if left is not None and left <= 0:
                        raise TimeoutError
                    answer = rpc.get(left)
                except FluxError as error:
                    if error.errnum != errno.ENODATA:
                        raise
                    return
                except TimeoutError:
                    if timeout is None:
                        raise
                    past = self._past_events(jobid, path)
                    yield from past[seen:]
                    if past and past[-1]["name"] == _LAST_EVENTS.get(path):
                        return
                    text = f"the log of job {f58(job_id(jobid))} is not complete within {timeout:g} s"
                    raise TimeoutError(text) from None
                events = events_of(answer)
                seen += len(events)
                yield from events
        finally:
            rpc.cancel(CANCEL_TOPIC)
            rpc.abandon()

    def _read_log(self, jobid: JobId, path: str, timeout: Timeout | None) -> Sequence[Event]:
        request = {"id": job_id(jobid), "keys": [path], "flags": 0}
        return decode_eventlog(self.flux.rpc("job-info.lookup", request).get(timeout)[path])

    def _past_events(self, jobid: JobId, path: str) -> Sequence[Event]:
        """The events that a log contains now; none if it does not exist or the broker does not respond."""
        try:
            return self._read_log(jobid, path, _LAST_LOOK)
        except (FluxError, TimeoutError):
            return ()

    def wait_event(self, jobid: JobId, name: str, path: str = MAIN, timeout: Timeout | None = None) -> Event:
        """Wait for the first event named ``name``. Raises LookupError if the log ends without it, or TimeoutError."""
        if path == MAIN:
            check_event(name)
        for event in self.watch(jobid, path, wait=path != MAIN, timeout=timeout):
            if event["name"] == name:
                return event
        raise LookupError(f"event '{name}' never received")

    def result(self, jobid: JobId, timeout: Timeout | None = None) -> JobResult:
        """Wait for the job to finish and return its result."""
        return JobResult(job_id(jobid), self.watch(jobid, timeout=timeout))

    def wait_state(self, jobid: JobId, state: str, timeout: Timeout | None = None) -> None:
        """Wait until the job is or was in a state, such as ``RUN``, or has a result, such as ``FAILED``.

        Raises LookupError if the job ends without reaching that state or result, and TimeoutError.
        """
        has_reached, result = reaching(state), JobResult(job_id(jobid))
        for event in self.watch(jobid, timeout=timeout):
            result.add(event)
            if has_reached(result):
                return
        raise LookupError(f"never {state}: {result.status}")

    def so_far(self, jobid: JobId, timeout: Timeout | None = None) -> JobResult:
        """Return the job's current state and result without waiting."""
        return JobResult(job_id(jobid), self._read_log(jobid, MAIN, timeout))

    def output(self, jobid: JobId, timeout: Timeout | None = None) -> JobOutput:
        """Wait for the job to finish and return its output."""
        follower, output, _ = self._collect(jobid)
        self._finish(follower, timeout)
        return output

    def _collect(self, job: JobId) -> tuple[JobFollower, JobOutput, JobResult]:
        jobid = job_id(job)
        follower, output, result = JobFollower(self.flux, jobid), OutputLog(), JobResult(jobid)
        follower.on_event, follower.on_output, follower.on_done = result.add, output.add, output.finish
        follower.start()
        return follower, output.output, result

    def _finish(self, follower: JobFollower, timeout: Timeout | None, *, has_finished: bool = False) -> None:
        timeout = self.flux.timeout if timeout is None else optional_seconds(timeout)
        deadline = None if timeout is None else time.monotonic() + timeout
        while not follower.done:
            left = None if deadline is None else deadline - time.monotonic()
            if left is not None and left <= 0:
                past = () if has_finished else self._past_events(follower.jobid, MAIN)
                if past and past[-1]["name"] == _LAST_EVENTS[MAIN]:
                    # Only reading the output takes longer, and that has the timeout of any other response.
                    self._finish(follower, None, has_finished=True)
                    return
                follower.detach()
                raise TimeoutError(f"job {f58(follower.jobid)} did not finish within {timeout:g} s")
            self.flux.dispatch(left)
        if follower.error is not None:
            raise follower.error

    def wait(self, jobid: JobId = ANY_JOB, timeout: Timeout | None = None) -> dict[str, Any]:
        """Wait for a job that was submitted as WAITABLE, and return ``{id, success, errstr}``.

        Raises FluxError ECHILD if there is no such job.
        """
        rpc = self.flux.rpc("job-manager.wait", {"id": job_id(jobid)})
        try:
            return rpc.get(timeout)
        except TimeoutError as late:
            if not allows_no_time(timeout):
                raise
            # The job manager answers in order, so the result of a finished job arrives before this response.
            try:
                self.flux.rpc("job-manager.ping", {}).take(ROUND_TRIP)
            except TimeoutError:
                raise late from None
            if not rpc.is_ready():
                raise
        return rpc.get()

    # -- control

    def begin_raise(self, jobid: JobId, kind: str = "cancel", severity: int = 0, note: str | None = None) -> Rpc:
        """Raise an exception on a job, without waiting for the answer."""
        request: dict[str, Any] = {"id": job_id(jobid), "type": kind, "severity": severity}
        if note is not None:
            request["note"] = note
        return self.flux.rpc("job-manager.raise", request)

    def cancel(self, jobid: JobId, note: str | None = None) -> None:
        """Cancel a job: raise an exception of type ``cancel`` and severity 0."""
        self.begin_raise(jobid, note=note).get()

    def raise_exception(self, jobid: JobId, kind: str, severity: int = 0, note: str | None = None) -> None:
        """Raise an exception (RFC 21); severity 0 ends the job."""
        self.begin_raise(jobid, kind, severity, note).get()

    def begin_kill(self, jobid: JobId, signum: int | str = 15) -> Rpc:
        """Send a signal to the job's tasks, without waiting for the answer."""
        return self.flux.rpc("job-manager.kill", {"id": job_id(jobid), "signum": signal_number(signum)})

    def kill(self, jobid: JobId, signum: int | str = 15) -> None:
        """Send a signal to every task of the job."""
        self.begin_kill(jobid, signum).get()

    def urgency(self, jobid: JobId, urgency: int) -> int:
        """Set the urgency, from 0 (held) to 31. Return the previous one."""
        answer = self.flux.rpc("job-manager.urgency", {"id": job_id(jobid), "urgency": urgency}).get()
        return int(answer["old_urgency"])

    def memo(self, jobid: JobId, memo: Mapping[str, Any], *, volatile: bool = False) -> None:
        """Attach values to a job. Its annotations show them below ``user``. The value None removes an entry."""
        request = {"id": job_id(jobid), "volatile": volatile, "memo": dict(memo)}
        self.flux.rpc("job-manager.memo", request).get()

    def update(self, jobid: JobId, updates: Mapping[str, Any]) -> None:
        """Change the jobspec of a job, by dotted paths: ``{"attributes.system.duration": 60.0}``."""
        self.flux.rpc("job-manager.update", {"id": job_id(jobid), "updates": dict(updates)}).get()

    # -- requests for information

    def lookup(self, jobid: JobId, *keys: str, flags: int = 0) -> dict[str, Any]:
        """Return values from the job's KVS directory, such as ``eventlog``, ``jobspec`` and ``R``."""
        request = {"id": job_id(jobid), "keys": list(keys), "flags": flags}
        return self.flux.rpc("job-info.lookup", request).get()

    def get(self, jobid: JobId, attrs: Iterable[str] = ("all",)) -> dict[str, Any]:
        """The attributes of one job, from `job-list`.

        The numbers ``state`` and ``result`` also compare equal to their names, and hash like them:
        ``state == "RUN"``, ``state in {"RUN", "CLEANUP"}``.
        """
        request = {"id": job_id(jobid), "attrs": list(attrs)}
        found: dict[str, Any] = self.flux.rpc("job-list.list-id", request).get()["job"]
        return with_names(found)

    def list(
        self,
        attrs: Iterable[str] = ("all",),
        *,
        constraint: Mapping[str, Any] | None = None,
        max_entries: int = 0,
        since: float = 0.0,
        timeout: Timeout | None = None,
    ) -> list[dict[str, Any]]:
        """The attributes of jobs that match a constraint (RFC 31), from `job-list`.

        If ``max_entries`` is 0, the number of jobs is not limited. Raises TimeoutError if there is no answer within
        ``timeout`` seconds.
        """
        return list_jobs(self.flux, attrs, constraint, max_entries=max_entries, since=since, timeout=timeout)

    def last(self, slice_text: str = "[:1]") -> tuple[int, ...]:
        """Return the ids of your jobs, newest first. ``slice_text`` selects a range, in Python slice syntax."""
        answer = self.flux.rpc("job-manager.history.get", {"slice": slice_text}).get()
        return tuple(answer["jobs"])

    def stats(self) -> dict[str, Any]:
        """Return job counts by state and result."""
        return self.flux.rpc("job-list.job-stats", {}).get()
