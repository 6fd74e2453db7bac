"""A job, the instance inside it, and a list of jobs. They share a module because a job has a list of inner jobs."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING, Any, Literal, Protocol, SupportsIndex, overload

from pytest_flux import _host
from pytest_flux.client import waiting
from pytest_flux.client.handle import own_time
from pytest_flux.client.job_follow import JobText
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.story import ClockDetail, clock_state, tell
from pytest_flux.client.timeouts import to_seconds
from pytest_flux.clock.errors import MOVE_THE_CLOCK, ClockError
from pytest_flux.clock.patching.debuggers import despite_pauses
from pytest_flux.instance import job_sync
from pytest_flux.instance.errors import named
from pytest_flux.instance.history.details import JobDetails
from pytest_flux.instance.history.sources import JobSource, LostJobs, NestedJobs
from pytest_flux.instance.job_arrival import Arrival
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.escaping import escape
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from typing import Self

    from pytest_flux.client import Flux
    from pytest_flux.client.job_follow import JobOutput, JobResult
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.clock.driving.stalls import StallWatch
    from pytest_flux.instance.broker_run import BrokerRun
    from pytest_flux.instance.history.epochs import Epoch
    from pytest_flux.instance.history.summary import Summary
    from pytest_flux.protocol.literals import AwaitedState, JobState, JobStatus


class JobTimeout(TimeoutError, PytestFluxError):
    """A job did not reach the expected state in time. The message describes the job.

    If rank 0 does not respond, this exception comes a few seconds after the timeout.
    """

    __module__ = "pytest_flux"

    def __str__(self) -> str:
        return escape(super().__str__())


class StalledJobTimeout(JobTimeout, ClockError):
    """A job waits for a stopped clock."""


class JobLookupError(LookupError, PytestFluxError):
    """A job finished without the expected state or event. The message describes the job."""

    __module__ = "pytest_flux"

    def __str__(self) -> str:
        return escape(super().__str__())


OTHER_NAMES = {
    "'state'": "poll done finished is_done is_running running ready is_alive alive",
    "'returncode'": "code exitcode exit_status retcode status_code",
    "output()": "communicate logs log stdout stderr read attach",
    "kill()": "terminate send_signal signal",
    "wait()": "join wait_for wait_status wait_until wait_state until exit_code success succeeded exception "
    "get cancelled",
    "cancel()": "stop abort delete remove",
    "info()": "t_submit t_run t_cleanup",
    "'runtime'": "elapsed run_time",
    "'hosts'": "nodelist",
    "'time_limit'": "duration walltime",
    "'id'": "jobid job_id uid",
    "wait_event()": "events eventlog",
}
"""Names that other libraries use for the attributes of a job."""


class JobLifecycle(Protocol):
    """The Lifecycle of a job's instance. Its attributes are replaced over time."""

    @property
    def epoch(self) -> Epoch: ...  # noqa: D102
    @property
    def history(self) -> JobSource: ...  # noqa: D102
    @property
    def run(self) -> BrokerRun: ...  # noqa: D102


class Job(JobDetails):
    """A job of the instance. Timeouts are seconds, durations such as ``"90s"``, or timedeltas.

    A job formats as its id, so that it can be used in commands: ``f"flux job info {job} R"``.
    """

    _others = OTHER_NAMES
    _polled_uri = ""
    _polled: tuple[object, JobResult | None] = None, None

    def __init__(
        self,
        jobid: int,
        connect: Callable[[], Flux],
        timeout: float,
        source: JobSource | None = None,
        *,
        enclosing: JobDetails | None = None,
        lifecycle: JobLifecycle | None = None,
        epoch: Epoch | None = None,
        stall_watch: Callable[[], StallWatch | None] | None = None,
    ) -> None:
        self.id = jobid
        self._timeout = timeout
        self._first_source = source or JobSource(connect)
        self._connect = connect
        self._enclosing = enclosing
        # If the job belongs to the outermost instance: that instance, and the epoch that has given out the id.
        self._lifecycle = lifecycle
        self._epoch = epoch
        self._stall_watch = stall_watch

    @property
    def _source(self) -> JobSource:
        if self._lifecycle is None:
            return self._first_source
        if self._lifecycle.epoch.of(self.id) is self._epoch:
            return self._lifecycle.history
        return LostJobs(self._first_source, has_statedir=self._lifecycle.run.statedir is not None)

    @property
    def _issuer(self) -> object:
        """The object within which the id is unique."""
        if self._enclosing is not None:
            return self._enclosing
        return self._epoch or self._connect

    def __repr__(self) -> str:
        return f"<Job {self.f58}>"

    def __str__(self) -> str:
        return self.f58

    def __int__(self) -> int:
        return self.id

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Job):
            return NotImplemented
        return self.id == other.id and self._issuer == other._issuer

    def __hash__(self) -> int:
        return hash(self.id)

    @property
    def f58(self) -> str:
        """The job id in F58, as `flux jobs` shows it."""
        return self._source.f58(self.id)

    @property
    def state(self) -> JobState:
        """The current state: DEPEND, PRIORITY, SCHED, RUN, CLEANUP or INACTIVE. FAILED is a :attr:`status`."""
        return self._partial_result().state

    @property
    def status(self) -> JobStatus:
        """The job's state while it is active, and then COMPLETED, FAILED, CANCELED or TIMEOUT."""
        return self._partial_result().status

    @property
    def returncode(self) -> int | None:
        """The return code as `flux jobs` shows it, or None until the job has finished."""
        result = self._partial_result()
        return result.returncode if result.state == "INACTIVE" else None

    @property
    def is_saved(self) -> bool:
        """Whether the job comes from the dump or statedir that the instance has started from."""
        if isinstance(self._enclosing, Job):
            return self._enclosing.is_saved
        return self._source.is_saved(self.id, self._current().t_submit)

    @property
    def jobs(self) -> JobList:
        """The jobs submitted inside this batch job or allocation so far, also after it has finished."""
        ids = named(f"job {self.f58}", self._nested().ids) if self._current().is_instance else []
        return JobList(map(self._inner, ids))

    def _nested(self) -> NestedJobs:
        return self._source.nested(self.id, lambda: self._source)

    def _inner(self, jobid: int) -> Job:
        source = self._nested()
        return Job(jobid, source.connect, self._timeout, source, enclosing=self)

    def _sibling(self, jobid: int) -> Self:
        return type(self)(
            jobid,
            self._connect,
            self._timeout,
            self._first_source,
            enclosing=self._enclosing,
            lifecycle=self._lifecycle,
            epoch=self._epoch and self._epoch.of(jobid),
        )

    def _now(self) -> float:
        return own_time(self._source.connect()) or time.time()

    def _lookup(self, *keys: str) -> dict[str, Any]:
        return self._name(lambda flux: flux.jobs.lookup(self.id, *keys))

    def _partial_result(self) -> JobResult:
        if self._final is not None and self._final.result is not None:
            return self._final.result
        # Under follow(), a poll is free while nothing can have happened in the instance.
        state, (seen, result) = waiting.instance_state(self._polled_uri), self._polled
        if state is None or state != seen or result is None:
            result = self._name(self._ask_progress)
            self._polled = state, result
        return result

    def _ask_progress(self, flux: Flux) -> JobResult:
        self._polled_uri = flux.uri
        return job_sync.progress(flux, self.id, self._timeout)

    @overload
    def wait(self, state: None = None, timeout: Timeout | None = None) -> JobResult: ...

    @overload
    def wait(self, state: AwaitedState, timeout: Timeout | None = None) -> None: ...

    def wait(self, state: AwaitedState | None = None, timeout: Timeout | None = None) -> JobResult | None:
        """Wait for the job to finish, and return its result: ``assert job.wait().status == "TIMEOUT"``.

        To assert success, use :meth:`check`. ``assert job.wait()`` and ``job.wait().check()`` judge only the job
        itself, so they pass for a batch job with a failed step.

        With a ``state``, wait until the job is or was in that state: ``job.wait("RUN")``. Raises JobLookupError if
        the job finishes without reaching it, and ValueError for an unknown state. Waiting for RUN also gives the
        tasks up to 3 seconds to start.
        """
        if state is None:
            return self.result(timeout)
        self._wait(f"been {state}", timeout, lambda flux, left: job_sync.wait_state(flux, self.id, state, left))
        return None

    def result(self, timeout: Timeout | None = None) -> JobResult:
        """An alias of :meth:`wait` without a state."""
        result = self._wait("finished", timeout, lambda flux, seconds: flux.jobs.result(self.id, seconds))
        result._f58 = self.f58
        return result

    def check(
        self,
        timeout: Timeout | None = None,
        *,
        strict: bool | None = None,
        ignore: str | re.Pattern[str] | Iterable[str | re.Pattern[str]] = (),
    ) -> None:
        """Wait for the job to finish, and raise JobFailed unless it and everything inside it have succeeded.

        A batch job is COMPLETED if the last line of its script succeeds. Unlike ``job.wait().check()``, this call
        also fails if, at any depth, a step did not complete, a submission was rejected, a shell could not run a
        line, or a program such as ``cp`` failed in a bash script that does not expect that. The message lists these
        problems, with the script's stderr and the stories of the steps.

        ``strict=False`` accepts failed programs. ``strict=True`` fails for every command at which ``set -e`` would
        stop, and raises RuntimeError if it could not watch a script, as with ``watch_scripts=False``.

        ``ignore`` has regular expressions for expected problems, which are searched in each line of the list, except
        for its suggested fix. A pattern need not match anything, so look at ``jobs`` to assert that a step failed. A
        step that was cut off by the end of its allocation also matches ``exceeded its time limit``.

        By default, each failure is listed once: a failed `flux run` as a step, and a program that ends the script as
        the failure of the job. ``strict=True`` also lists their lines, so it may need two patterns, such as
        ``"solver"`` and ``"failed with exit code 1"``.
        """
        from pytest_flux.instance.history.problems import check, compile_patterns

        if strict is not None and not isinstance(strict, bool):
            raise TypeError(f"check(): invalid strict={strict!r}: expected True, False or None")
        patterns = compile_patterns(ignore)
        result = self.result(timeout)
        with own_requests():
            check(self, result, strict=strict, ignore=patterns)

    @overload
    def output(
        self, timeout: Timeout | None = None, *, text: Literal[False] = False, files: bool | None = None
    ) -> JobOutput: ...

    @overload
    def output(
        self, timeout: Timeout | None = None, *, text: Literal[True], files: bool | None = None
    ) -> JobText: ...

    def output(
        self, timeout: Timeout | None = None, *, text: bool = False, files: bool | None = None
    ) -> JobOutput | JobText:
        """Wait for the job to finish, and return its output: ``stdout`` and ``stderr``.

        With ``text``, both are str, otherwise bytes. Output that went to files, as that of batch jobs does, is read
        from them. If both streams went to one file, ``stdout`` has all of it, and ``stderr`` is empty.

        Using a stream raises OSError if its file is missing, or if another job has written to that file too.
        ``files=True`` accepts such a shared file as it is, and ``files=False`` leaves all files out.
        """
        output = self._wait("finished", timeout, lambda flux, seconds: flux.jobs.output(self.id, seconds))
        self._handle_output_files(output, files)
        return JobText(output) if text else output

    def _handle_output_files(self, output: JobOutput, files: bool | None) -> None:
        if output.redirects and files is not False:
            from pytest_flux.instance.history.file_streams import add_files

            add_files(output, self, accepts_shared=bool(files))

    def wait_event(self, name: str, timeout: Timeout | None = None) -> Any:  # noqa: ANN401 - an RFC 18 event
        """Wait for an event in the job's main log: ``start``, ``finish``, ``clean``, ``exception``, ... (RFC 21)."""

        def wait(flux: Flux, seconds: float) -> Any:  # noqa: ANN401
            return flux.jobs.wait_event(self.id, name, timeout=seconds)

        return self._wait(f"had the event {name!r}", timeout, wait)

    def wait_job(self, job: int | str, timeout: Timeout | None = None) -> Job:
        """Wait until a step has been submitted inside this batch job or allocation, and return it.

        ``job`` is a name or a position, as for :meth:`FluxInstance.wait_job`. Raises JobTimeout, or JobLookupError if
        this job finishes without the step. Both list the steps that have arrived.
        """
        arrival = Arrival(job, lambda: self._nested().ids(), self._inner, self._nested().job_names())
        try:
            return self._wait(
                f"had a step {job!r}", timeout, lambda _, left: arrival.wait_in_job(self._nested(), left)
            )
        except (JobTimeout, JobLookupError) as error:
            raise type(error)(f"{error}\n{arrival.describe('step')}") from None

    def cancel(self, note: str | None = None) -> None:
        """Cancel the job, and wait until its status is CANCELED.

        A job that is slow to stop, such as one that ignores SIGTERM, is left in CLEANUP after 3 seconds.
        """
        self._name(lambda flux: job_sync.cancel(flux, self.id, note, self._timeout))

    def kill(self, signum: int | str = 15) -> None:
        """Send a signal to every task: a number, or a name such as ``"TERM"``.

        Waits for all tasks to start, so that none misses the signal. Raises FluxError if the job has finished, or
        has to wait, such as for resources or another job.
        """
        try:
            self._wait("started its tasks", None, lambda flux, left: job_sync.kill(flux, self.id, signum, left))
        except FluxError as error:
            if "not running" not in str(error):
                raise
            hint = "first job.wait('RUN'), or job.cancel(), which works in any state"
            raise FluxError(error.errnum, f"{error.text}: {hint}") from None

    def info(self) -> dict[str, Any]:
        """Return the job's `job-list` attributes, such as ``name``, ``nodelist`` and ``t_run``.

        ``state`` and ``result`` compare equal to Flux's numbers. To look them up in a set or dict of numbers, convert
        them with ``int()``.
        """
        return self._name(lambda flux: job_sync.info(flux, self.id, self._timeout))

    def story(self) -> str:
        """Return a readable summary of the job's state, command, exceptions, output and failed inner jobs."""
        return self._story("all")

    @own_requests()
    def _story(self, clock: ClockDetail) -> str:
        flux = self._source.connection_for(self.id)
        if flux is None:
            return "its instance does not respond"
        return tell(flux, self.id, clock=clock, find_base=self._directory_of_brokers)

    @own_requests()
    def _is_clock_stopped(self) -> bool:
        """Whether the job is active on a manual clock that nothing is moving."""
        with suppress(OSError):
            return bool(clock_state(self._source.connect())["is_stopped"]) and self.state != "INACTIVE"
        return False

    def _name[T](self, ask: Callable[[Flux], T]) -> T:
        """Call ``ask``, which sends a request about the job. If it raises an error, add the job id to the text."""
        return named(f"job {self.f58}", lambda: self._source.ask(self.id, ask))

    def _wait[T](self, what: str, timeout: Timeout | None, ask: Callable[[Flux, float], T]) -> T:
        """Wait for ``ask`` to succeed. If it fails or times out, the error names ``what`` and describes the job."""
        if timeout is None:
            return despite_pauses(lambda: self._wait_once(what, None, ask))
        return self._wait_once(what, timeout, ask)

    def _wait_once[T](self, what: str, timeout: Timeout | None, ask: Callable[[Flux, float], T]) -> T:
        seconds = self._timeout if timeout is None else to_seconds(timeout)
        deadline = time.monotonic() + seconds
        watch = self._stall_watch() if self._stall_watch else None
        if watch is not None:
            watch.note_call(None if timeout is None else seconds, self.id)
        try:
            with (
                self._source.answering_within(seconds),
                watch.in_background() if watch else nullcontext(),
            ):
                return self._name(lambda flux: ask(flux, job_sync.time_left(deadline)))
        except TimeoutError:
            text = f"job {self.f58} has not {what} within {seconds:g} s\n{self.story()}"
            if self._is_clock_stopped():
                raise StalledJobTimeout(f"{text}\n{MOVE_THE_CLOCK}") from None
            raise JobTimeout(text) from None
        except LookupError as error:
            raise JobLookupError(f"job {self.f58}: {error}\n{self.story()}") from None


class JobInstance:
    """The instance inside a job, with the operations that ``allocation()`` needs and users of a Job do not."""

    def __init__(self, job: Job) -> None:
        self.job = job

    @property
    def directory(self) -> str:
        """The absolute path of the job's working directory."""
        return self.job._directory

    def belongs_to(self, history: JobSource) -> bool:
        """Whether the job is still one of this history. A restart of the outer instance may have lost it."""
        return self.job._source is history

    def has_left_queue(self) -> bool:
        """Whether the job has started its brokers, or has finished without."""
        names = {event["name"] for event in decode_eventlog(self.job._lookup("eventlog")["eventlog"])}
        return not names.isdisjoint({"start", "clean"})

    def describe_wait(self) -> str:
        """The job's story, with the processes that hold the clock."""
        return self.job._story("holds")

    def connect(self) -> Flux:
        """Connect to the instance. Raises OSError unless it is running."""
        return self.job._nested().connect()

    def connect_when_ready(self) -> Flux:
        """Wait until the instance has started. Raises JobTimeout, and JobLookupError if its start fails."""
        return self.job._wait("started an instance", None, self._wait_until_running)

    def _wait_until_running(self, outer: Flux, seconds: float) -> Flux:
        with suppress(ConnectionError, FileNotFoundError):
            nested = self.job._nested().connect_when_ready(seconds)
            # A real broker still answers for a moment after its start has failed, as with an invalid configuration.
            with suppress(FluxError):
                nested.rpc("state-machine.wait").get()
                return nested
        # The error shows the job's output, which has the reason.
        with suppress(LookupError, TimeoutError):
            outer.jobs.wait_event(self.job.id, "finish", timeout=seconds)
        raise LookupError("its instance has exited before it was ready")


class JobList(list[Job]):
    """A list of jobs in order of submission. Jobs that are submitted later are not added to it.

    Its slices and copies are JobLists too. Like any list, it is true unless it is empty, even if its jobs failed.
    """

    __module__ = "pytest_flux"

    @overload
    def __getitem__(self, index: SupportsIndex) -> Job: ...

    @overload
    def __getitem__(self, index: slice) -> JobList: ...

    def __getitem__(self, index: SupportsIndex | slice) -> Job | JobList:
        return JobList(super().__getitem__(index)) if isinstance(index, slice) else super().__getitem__(index)

    def __add__(self, other: list[Job]) -> JobList:  # type: ignore[override]
        return JobList(super().__add__(other))

    def copy(self) -> JobList:
        """Return a shallow copy."""
        return JobList(self)

    def summary(self, *, full: bool = False) -> Summary:
        """Return a description of the jobs and their inner jobs that is the same in every run, for snapshot tests.

        With ``full``, it changes whenever a request does: it also shows constraints, urgency, shell options, files,
        other attributes, and changes to the environment.

        Jobs are numbered, temporary directories become ``<tmp>``, and the current directory becomes ``<cwd>``. The
        result is a string. Comparing it ignores common indentation and surrounding blank lines.
        """
        from pytest_flux.instance.history.summary import summarize

        return summarize(self, _host.current().facts().base_directory, full=full)
