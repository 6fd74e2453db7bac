"""Follow a job from its submission to its result, by its logs of events, execution and output (RFC 18, 21, 24)."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator

from pytest_flux.client.hints import Hinting, nearest
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.escaping import escape
from pytest_flux.protocol.eventlog import decode_events
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import (
    CANCELED,
    INACTIVE,
    NEW,
    RESULTS,
    STATES,
    Result,
    job_result,
    next_state,
    parse_state,
    result_name,
    state_name,
)
from pytest_flux.protocol.wait_status import describe_failure, exit_code, return_code

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Connection, Rpc
    from pytest_flux.findings import Finding
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.protocol.literals import JobState, JobStatus, ResultName

    EventCallback = Callable[[Event], None]

# The result of a job, from its event log (RFC 21, "Event Descriptions"). flux-core has two rules for it, which differ
# if a job has a fatal exception and its tasks exit with 0, or if it has several exceptions. We follow job-list, as
# `flux jobs` does. The other rule, that of flux_job_result(), calls such a job COMPLETED; only ``values`` and
# ``json()``, which `flux job status` prints, follow it.


_OTHER_NAMES = {
    "job.output()": "stdout stderr output text logs",
    "'returncode'": "code exitcode exit_status status_code retcode",
    "'succeeded'": "ok successful passed",
    "'status'": "canceled cancelled timed_out failed outcome",
    "job.runtime": "runtime elapsed duration time",
    "t_run and t_cleanup": "start_time end_time",
    "check()": "raise_for_status check_returncode",
}


def _status_name(word: str) -> str:
    """Normalize a status as a user may write it to Flux's spelling."""
    return "CANCELED" if word.upper() == "CANCELLED" else word.upper()


class JobResult(Hinting):
    """The result of a job. It is true if the job itself succeeded; :meth:`Job.check` also looks inside the job.

    It also compares equal to its return code and to its status: ``job.wait() == 0``, ``job.wait() == "FAILED"``. It
    equals 0 only if the job succeeded, although Flux can end a job whose return code is 0. In a set or as a dict key
    it counts as its return code only, so write ``result.status in {"FAILED", "TIMEOUT"}``.

    The result is complete once the job is inactive. ``values`` has
    the members of flux-core's result object: ``id``, ``t_submit``, ``t_run``, ``t_cleanup``, ``waitstatus``,
    ``exception_occurred``, and if that is true ``exception_type``, ``exception_note`` and ``exception_severity``.
    Members that are not known yet are absent.
    """

    __slots__ = ("_exception", "_f58", "_has_succeeded", "_state", "values")
    _others = _OTHER_NAMES

    def __init__(self, jobid: int, events: Iterable[Event] = ()) -> None:
        self.values: dict[str, Any] = {"id": jobid, "exception_occurred": False}
        self._state = NEW
        self._exception: tuple[str, int, str] | None = None
        self._has_succeeded = False
        # A Job sets this, because only it knows how its site writes ids.
        self._f58 = ""
        for event in events:
            self.add(event)

    def __repr__(self) -> str:
        end = ""
        if self._state == INACTIVE:
            # A job that never ran has no exit code.
            if self.waitstatus is not None:
                end = f", exit code {self.exit_code}"
            if self.waitstatus is None or self.returncode != self.exit_code:
                end += f", returncode {self.returncode}"
        return f"<JobResult {self.f58}: {self.status.lower()}{end}>"

    def __bool__(self) -> bool:
        return self.succeeded

    def __eq__(self, other: object) -> bool:
        if isinstance(other, str):
            return self.status == _status_name(other)
        # True equals 1, the return code of many failed jobs, and so does the number of COMPLETED.
        if isinstance(other, bool):
            return self.succeeded == other
        if isinstance(other, Result):
            return self.result == other
        if isinstance(other, JobResult):
            return (self.returncode, self.succeeded) == (other.returncode, other.succeeded)
        return self.returncode == other and (self.succeeded or self.returncode != 0)

    def __hash__(self) -> int:
        return hash(self.returncode)

    def add(self, event: Event) -> None:
        """Internal: update the result with one event of the job's main log."""
        name, context = event["name"], event.get("context", {})
        self._state = next_state(self._state, name, context)
        if name == "submit":
            self.values["t_submit"] = event["timestamp"]
        elif name == "alloc":
            self.values["t_run"] = event["timestamp"]
        elif name == "finish":
            self.values["t_cleanup"] = event["timestamp"]
            self.values["waitstatus"] = context["status"]
            # An exception after this event, as during the epilog, does not turn a success into a failure.
            self._has_succeeded = context["status"] == 0 and self.fatal_exception is None
        elif name == "exception":
            self._add_exception(context)

    def _add_exception(self, context: dict[str, Any]) -> None:
        if self._exception is None or context["severity"] < self._exception[1]:
            self._exception = context["type"], context["severity"], context.get("note", "")
        # As flux_job_result() does, keep the previous exception if it is more severe (has a smaller number) than the
        # new one, but replace an exception of severity 0 by any new one.
        before = self.values.get("exception_severity", -1)
        if self.values["exception_occurred"] and 0 < before < context["severity"]:
            return
        self.values["exception_occurred"] = True
        for key in ("type", "note", "severity"):
            self.values[f"exception_{key}"] = context.get(key, "")

    @property
    def id(self) -> int:
        """The id of the job."""
        return int(self.values["id"])

    @property
    def f58(self) -> str:
        """The job id in F58, as `flux jobs` shows it."""
        return self._f58 or f58(self.id)

    @property
    def state(self) -> JobState:
        """The job's state, which is INACTIVE once it has finished."""
        return state_name(self._state)

    @property
    def status(self) -> JobStatus:
        """COMPLETED, FAILED, CANCELED or TIMEOUT, or the state if the job is still active."""
        return self.name if self.state == "INACTIVE" else self.state

    @property
    def succeeded(self) -> bool:
        """Whether every task exited with 0, and no fatal exception ended the job."""
        return self._has_succeeded

    @property
    def returncode(self) -> int:
        """The return code as `flux jobs` shows it: that of the tasks, or 128 plus the signal that ended a task.

        It is negative if a signal ended the job's shell. If the job never ran, it is -128 after a cancellation and
        otherwise 1. It can be 0 for a job that an exception ended, so check :attr:`succeeded` or :attr:`status`.
        """
        return return_code(self.waitstatus, is_canceled=self.result == CANCELED)

    @property
    def exit_code(self) -> int:
        """The exit code of `flux job status`: 128 plus the number of a signal, and 0 only if the job succeeded."""
        return exit_code(self.waitstatus or 0) or int(not self.succeeded)

    @property
    def waitstatus(self) -> int | None:
        """The highest wait status of the job's shells, as waitpid() returns it; None if the job never ran."""
        return self.values.get("waitstatus")

    @property
    def exception(self) -> tuple[str, int, str] | None:
        """Type, severity and note of the most severe exception (the first of several), if there was one."""
        return self._exception

    @property
    def fatal_exception(self) -> str | None:
        """The type of the first exception of severity 0, if there was one."""
        return self._exception[0] if self._exception is not None and self._exception[1] == 0 else None

    @property
    def t_submit(self) -> float:
        """When the job was submitted, in seconds since 1970."""
        return float(self.values["t_submit"])

    @property
    def t_run(self) -> float:
        """The time at which resources were allocated, or 0."""
        return float(self.values.get("t_run", 0))

    @property
    def t_cleanup(self) -> float:
        """The time at which the last task exited, or 0."""
        return float(self.values.get("t_cleanup", 0))

    @property
    def result(self) -> int:
        """The result as a number. The number also compares equal to the name: ``result == "COMPLETED"``."""
        return Result(job_result(self._has_succeeded, self._exception and self._exception[0]))

    # Aliases.
    success = succeeded
    return_code = returncode

    @property
    def name(self) -> ResultName:
        """The name of the result: COMPLETED, FAILED, CANCELED or TIMEOUT."""
        return result_name(self.result)

    def json(self) -> dict[str, Any]:
        """The result as JSON, as flux-core's ``flux_job_result()`` returns it."""
        has_exited_with_0 = "t_run" in self.values and self.waitstatus == 0
        return {**self.values, "result": job_result(has_exited_with_0, self.values.get("exception_type"))}

    def check(self) -> None:
        """Raise JobFailed unless the job itself succeeded.

        A batch job succeeds if the last line of its script does. Prefer :meth:`Job.check`, which also finds failed
        steps and errors of the shell.
        """
        if not self.succeeded:
            raise JobFailed(self)


class JobFailed(RuntimeError, PytestFluxError):
    """A job, or something inside it, did not succeed. ``result`` is the result of the job itself."""

    __module__ = "pytest_flux"

    def __init__(self, result: JobResult, message: str = "") -> None:
        how = describe_failure(result.waitstatus) if result.waitstatus else ""
        if result.exception is not None and result.fatal_exception is not None:
            how = f"{result.fatal_exception}: {result.exception[2]}"
        super().__init__(message or f"job {result.f58} {result.name.lower()}" + (f" ({how})" if how else ""))
        self.result = result
        # The problems that the message lists, which reports need not repeat.
        self._findings: list[Finding] = []

    def __str__(self) -> str:
        return escape(super().__str__())

    def __reduce__(self) -> tuple[type[JobFailed], tuple[JobResult, str], dict[str, Any]]:
        return type(self), (self.result, str(self)), self.__dict__


_OTHER_OUTPUT = {
    "job.wait()": "returncode exit_code succeeded success status check_returncode",
    "'stdout'": "decode splitlines split strip read readlines output out",
    "'stderr'": "err",
    "output(text=True)": "text",
}


def streams_contain(stdout: str | bytes, stderr: str | bytes, item: object) -> bool:
    """``item in output``: search both streams for a nonempty string or bytes, and compare anything else with each."""
    if not isinstance(item, (str, bytes, bytearray)) or not item:
        return item in (stdout, stderr)
    if isinstance(stdout, str) and isinstance(stderr, str):
        text = item if isinstance(item, str) else item.decode(errors="replace")
        return text in stdout or text in stderr
    data = item.encode(errors="surrogateescape") if isinstance(item, str) else item
    return any(isinstance(stream, bytes) and data in stream for stream in (stdout, stderr))


class _Streams(Hinting):
    """The streams and operators of JobOutput and JobText.

    A test may need only one stream. So the error of a stream that could not be read (``_errors``), and the notice
    about one that is empty although the job may have written to it (``_notices``), wait until that stream is used.
    """

    __slots__ = ("_data", "_errors", "_notices", "log", "redirects")
    _others = _OTHER_OUTPUT

    def __init__(self, data: dict[str, Any]) -> None:
        self._data = data
        self._errors: dict[str, OSError] = {}
        self._notices: dict[str, Callable[[], object]] = {}
        self.redirects: list[dict[str, Any]] = []
        self.log: list[dict[str, Any]] = []

    def _read(self, stream: str) -> Any:  # noqa: ANN401 - str or bytes
        if stream in self._errors:
            raise self._errors[stream].with_traceback(None)
        return self._data[stream]

    def _use(self, stream: str) -> Any:  # noqa: ANN401
        if stream in self._notices:
            self._notices.pop(stream)()
        return self._read(stream)

    def __repr__(self) -> str:
        parts = [f"{stream}={data!r}" for stream, data in self._data.items() if stream not in self._errors]
        parts += [f"{each.get('stream')} is in {each.get('path')}" for each in self.redirects]
        return f"<{type(self).__name__} {', '.join(parts)}>"

    def __contains__(self, item: object) -> bool:
        return streams_contain(self._read("stdout"), self._read("stderr"), item)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, _Streams):
            other = (other._read("stdout"), other._read("stderr"))
        return (self._read("stdout"), self._read("stderr")) == other if isinstance(other, tuple) else NotImplemented

    def __hash__(self) -> int:
        return hash((self._read("stdout"), self._read("stderr")))


class JobOutput(_Streams):
    """A job's ``stdout`` and ``stderr``.

    ``"Error" in output`` searches both streams, for a string or bytes. Outputs are equal if their streams are.

    ``redirects`` lists the files that streams were redirected to, and ``log`` contains the job shells' messages.
    """

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__({"stdout": b"", "stderr": b""})

    @property
    def stdout(self) -> bytes:
        """The standard output. Raises OSError if it went to a file that could not be read."""
        data: bytes = self._use("stdout")
        return data

    @property
    def stderr(self) -> bytes:
        """The standard error, unless it went to the file of ``stdout``. Raises OSError as ``stdout`` does."""
        data: bytes = self._use("stderr")
        return data

    def __iter__(self) -> Iterator[bytes]:
        """Unpack like the result of ``Popen.communicate()``: ``stdout, stderr = job.output()``."""
        yield from (self.stdout, self.stderr)


class JobText(_Streams):
    """As JobOutput, but ``stdout`` and ``stderr`` are text. Bytes that are not UTF-8 are replaced by U+FFFD.

    ``redirects`` and ``log`` are the same as in JobOutput.
    """

    __slots__ = ()

    def __init__(self, output: JobOutput) -> None:
        super().__init__({stream: data.decode(errors="replace") for stream, data in output._data.items()})
        self._errors = output._errors
        self._notices = output._notices
        self.redirects = output.redirects
        self.log = output.log

    @property
    def stdout(self) -> str:
        """The standard output. Raises OSError if it went to a file that could not be read."""
        data: str = self._use("stdout")
        return data

    @property
    def stderr(self) -> str:
        """The standard error, unless it went to the file of ``stdout``. Raises OSError as ``stdout`` does."""
        data: str = self._use("stderr")
        return data

    def __iter__(self) -> Iterator[str]:
        """Unpack like the result of ``Popen.communicate()``: ``stdout, stderr = job.output()``."""
        yield from (self.stdout, self.stderr)


class OutputLog:
    """Collects a job's output from the events of its output log."""

    __slots__ = ("_decode", "_pieces", "output")

    def __init__(self) -> None:
        from pytest_flux.protocol.ioencode import decode_io

        self.output = JobOutput()
        self._decode = decode_io
        self._pieces: dict[str, list[bytes]] = {"stdout": [], "stderr": []}

    def add(self, event: Event) -> None:
        """Process one event."""
        if event["name"] == "data":
            io = self._decode(event["context"])
            self._pieces.setdefault(io.stream, []).append(io.data)
        elif event["name"] == "redirect":
            self.output.redirects.append(event["context"])
        elif event["name"] == "log":
            self.output.log.append(event["context"])

    def finish(self) -> None:
        """Complete ``output`` after the last event."""
        for stream in ("stdout", "stderr"):
            self.output._data[stream] = b"".join(self._pieces[stream])


MAIN, EXEC, OUTPUT, INPUT = "eventlog", "guest.exec.eventlog", "guest.output", "guest.input"
"""The logs of a job, by their keys in its directory."""

WAIT_FOR_CREATION, INITIAL_SENTINEL = 1, 2
"""Flags of a watch: wait until the log exists; send an answer without an event after the last old event."""

_EVENTS = (
    *("submit", "validate", "dependency-add", "dependency-remove", "depend", "priority", "urgency", "memo"),
    *("jobspec-update", "resource-update", "annotations", "set-flags", "flux-restart", "alloc", "prolog-start"),
    *("prolog-finish", "start", "finish", "epilog-start", "epilog-finish", "release", "free", "clean", "exception"),
)
_OTHER_EVENTS = {
    "'submit'": "submitted new",
    "'alloc'": "sched scheduled allocated",
    "'start'": "run running started",
    "'finish'": "end ended exit exited finished complete completed",
    "'clean'": "cleanup done inactive",
    "'exception'": "cancel canceled cancelled error fail failed timeout",
}


def check_event(name: str) -> None:
    """Raise LookupError for a name that is probably a misspelt event of the main log.

    Other unknown names are accepted, because plugins may add events.
    """
    if name in _EVENTS:
        return
    if name.startswith("shell."):
        how = f"client.jobs.wait_event(job, {name!r}, {EXEC!r}) waits for job shell events"
        raise LookupError(f"no event {name!r} in a job's main event log: {how}")
    hint = nearest(name, _EVENTS, _OTHER_EVENTS)
    if hint.startswith("did you mean"):
        raise LookupError(f"no event {name!r}: {hint} For a state: wait('RUN')")


_OTHER_STATES = {
    "wait(), without a state": "done end ended exited finish finished stopped",
    "'RUN'": "start started",
    "'SCHED'": "queued scheduled waiting idle",
    "'COMPLETED'": "success succeeded complete cd",
    "'FAILED'": "error exception",
}


def reaching(state: str) -> Callable[[JobResult], bool]:
    """Make a function that tests whether a job has reached ``state``, which may also be a group or a result.

    Raises ValueError for an unknown state.
    """
    if not isinstance(state, str):
        raise TypeError(f"wait({state!r}): expected a state such as 'RUN'; for a timeout, write timeout={state!r}")
    if state[:1].isdigit():
        raise ValueError(f"wait({state!r}): expected a state such as 'RUN'; for a timeout, write timeout={state!r}")
    word = _status_name(state)
    if word in RESULTS:
        return lambda job: job.status == word
    try:
        mask = parse_state(word)
    except ProtocolError:
        raise ValueError(f"wait({state!r}): {nearest(word, [*STATES, *RESULTS], _OTHER_STATES)}") from None
    return lambda job: bool(STATES[job.state] & mask)


CANCEL_TOPIC = "job-info.eventlog-watch-cancel"


def watch_log(flux: Connection, jobid: int, path: str = MAIN, flags: int = 0) -> Rpc:
    """Request the events of one log. :func:`events_of` decodes the answers."""
    return flux.rpc("job-info.eventlog-watch", watch_request(jobid, path, flags), streaming=True)


def watch_request(jobid: int, path: str, flags: int) -> dict[str, Any]:
    """The request for the events of one log. ``batch`` lets embedded brokers send several events in one answer."""
    return {"id": jobid, "path": path, "flags": flags, "batch": True}


def events_of(answer: dict[str, object]) -> list[Event]:
    """Decode the events in one answer of a watch. An answer without events marks the end of past events."""
    # Do not use splitlines(): it also splits at characters that JSON strings may contain.
    return decode_events([line for line in str(answer.get("event", "")).split("\n") if line])


class JobFollower:
    """Calls back for every event of a job, from within ``Flux.dispatch``. Events of one log keep their order.

    It reads the main log up to the ``wait_event``, and the execution log from the job's submission on. It begins to
    read the output log when the shells start or, if they never start, when the job ends. Logs without a callback are
    not read. ``done`` is set when all logs have been read. If an error ended a log early, ``failed_log`` is that log
    and ``error`` the error. ``has_output_begun`` is set when the follower begins to read the output log.
    """

    def __init__(self, flux: Connection, jobid: int, *, wait_event: str = "clean", output_flags: int = 0) -> None:
        self.jobid = jobid
        self.wait_event = wait_event
        self.done = False
        self.error: FluxError | None = None
        self.failed_log = ""
        self.on_event: EventCallback = ignore
        self.on_exec: EventCallback | None = ignore
        self.on_output: EventCallback | None = ignore
        self.on_sentinel: Callable[[], None] | None = None
        self.on_done: Callable[[], None] | None = None
        self._flux = flux
        self._output_flags = output_flags
        self._watches: dict[str, Rpc] = {}
        self.has_output_begun = False

    def start(self) -> None:
        """Start following. The callbacks must be set before this call."""
        self._watch(MAIN, self._main_event)

    def detach(self) -> None:
        """Stop following. ``done`` is set when the service has confirmed that."""
        for rpc in self._watches.values():
            rpc.cancel(CANCEL_TOPIC)

    def stop(self, path: str) -> None:
        """Stop following one log."""
        rpc = self._watches.pop(path, None)
        if rpc is not None:
            rpc.cancel(CANCEL_TOPIC)
            rpc.abandon()
            self._check_done()

    def start_output(self) -> None:
        """Follow the output log, unless that has begun already or there is no callback for it."""
        if not self.has_output_begun and self.on_output is not None:
            self.has_output_begun = True
            self._watch(OUTPUT, self.on_output, self._output_flags)

    def _watch(self, path: str, handler: EventCallback, flags: int = 0) -> None:
        rpc = watch_log(self._flux, self.jobid, path, flags)
        self._watches[path] = rpc
        rpc.then(lambda rpc: self._take(rpc, path, handler))

    def _take(self, rpc: Rpc, path: str, handler: EventCallback) -> None:
        # Read only one answer. If we read more, events of this log would overtake earlier events of other logs.
        try:
            answer = rpc.get()
        except FluxError as error:
            self._end(path, error)
            return
        if not answer and self.on_sentinel is not None:
            self.on_sentinel()
        for event in events_of(answer):
            handler(event)

    def _main_event(self, event: Event) -> None:
        self.on_event(event)
        if event["name"] == "submit" and (self.on_exec is not None or self.on_output is not None):
            self._watch(EXEC, self._exec_event)
        if event["name"] == self.wait_event:
            self.stop(MAIN)

    def _exec_event(self, event: Event) -> None:
        if event["name"] in ("shell.init", "complete"):
            self.start_output()
        if self.on_exec is not None:
            self.on_exec(event)

    def _end(self, path: str, error: FluxError) -> None:
        self._watches.pop(path, None)
        missing_output = path == OUTPUT and error.errnum == errno.ENOENT
        if error.errnum != errno.ENODATA and not missing_output and self.error is None:
            self.error, self.failed_log = error, path
            for rpc in self._watches.values():
                rpc.abandon()
            self._watches.clear()
        self._check_done()

    def _check_done(self) -> None:
        if not self._watches and not self.done:
            self.done = True
            if self.on_done is not None:
                self.on_done()


def ignore(event: Event) -> None:
    """A callback that does nothing."""
