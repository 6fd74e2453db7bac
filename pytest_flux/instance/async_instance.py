"""An instance for tests that are coroutines, in an event loop of asyncio or trio, or of anyio on top of either.

Waits for jobs and services use a connection in the test's own event loop. So they can be canceled, and do not block
other tasks. For everything else, :meth:`AsyncFluxInstance.call` runs methods of the instance in a thread.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractContextManager, aclosing, suppress
from typing import TYPE_CHECKING, Any, Literal, NoReturn, overload

from pytest_flux.client.aio import AsyncFlux, running_loop
from pytest_flux.client.control_connection import SPARE, find_spared_uri
from pytest_flux.client.hints import Hinting
from pytest_flux.client.job_follow import JobText, check_event
from pytest_flux.client.jobs import job_id
from pytest_flux.client.timeouts import to_seconds
from pytest_flux.clock import thresholds
from pytest_flux.clock.errors import ClockError
from pytest_flux.clock.patching.debuggers import has_paused_since
from pytest_flux.instance import job_sync
from pytest_flux.instance.errors import missing_attribute, naming, naming_rank
from pytest_flux.instance.history.sources import LostJobs
from pytest_flux.instance.job import OTHER_NAMES, Job, JobLookupError, JobTimeout, StalledJobTimeout
from pytest_flux.instance.other_names import RESTART_NAMES
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from typing import Unpack

    from pytest_flux.client.job_follow import JobOutput, JobResult
    from pytest_flux.client.jobs import HasJobspec, JobId
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.instance.connections import Connections
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.submission import Command, SubmitKeywords
    from pytest_flux.protocol.literals import AwaitedState, JobState, JobStatus


_THREAD_WAIT = 1.0
"""The longest wait in a thread, in seconds. A thread cannot be canceled, and the end of the loop waits for it."""


async def _within_default[T](seconds: float, wait: Callable[[], Awaitable[T]]) -> T:
    """Await ``wait`` for real seconds, and again if a debugger has used them up. Raises TimeoutError."""
    while True:
        start = time.monotonic()
        try:
            return await running_loop().within_real(seconds, wait())
        except TimeoutError as error:
            if isinstance(error, JobTimeout) or not has_paused_since(start):
                raise


async def _last_look[T](look: Awaitable[T], seconds: float) -> T:
    """Await a call with a timeout of 0, which ends a wait of ``seconds``. Its error names that time."""
    try:
        return await look
    except JobTimeout as error:
        raise type(error)(str(error).replace("within 0 s", f"within {seconds:g} s", 1)) from None


class AsyncJob(Hinting):
    """The async counterpart of :class:`Job`. Properties are awaitable too: ``await job.state``.

    Waits can be canceled. They raise JobTimeout after ``timeout`` on the clock of the event loop, or by default
    after the instance's ``timeout`` in real seconds.
    """

    _others = OTHER_NAMES

    def __init__(self, jobid: JobId, instance: AsyncFluxInstance) -> None:
        if isinstance(jobid, AsyncJob):
            jobid = jobid._job if jobid._is_user_known else jobid.id
        # The twin defines the job's identity, and answers whatever the connection in the event loop cannot.
        if isinstance(jobid, Job):
            self._job: Job = instance.instance.job(jobid)
        else:
            self._job = instance.instance._own_job(job_id(jobid))
        # Asking for the user of a job would block the event loop, so that is left to the first call in a thread.
        self._is_user_known: bool = isinstance(jobid, Job)
        self.id: int = self._job.id
        self._instance = instance

    def __repr__(self) -> str:
        return f"<AsyncJob {self.f58}>"

    def __str__(self) -> str:
        return self.f58

    def __int__(self) -> int:
        return self.id

    def __eq__(self, other: object) -> bool:
        return self._job.__eq__(other._job if isinstance(other, AsyncJob) else other)

    def __hash__(self) -> int:
        return hash(self._job)

    @property
    def f58(self) -> str:
        """The job id in F58, as `flux jobs` shows it."""
        return self._job.f58

    @property
    async def state(self) -> JobState:
        """The current state: DEPEND, PRIORITY, SCHED, RUN, CLEANUP or INACTIVE."""
        return (await self._partial_result()).state

    @property
    async def status(self) -> JobStatus:
        """The job's state while it is active, and then COMPLETED, FAILED, CANCELED or TIMEOUT."""
        return (await self._partial_result()).status

    @property
    async def returncode(self) -> int | None:
        """The return code as `flux jobs` shows it, or None until the job has finished."""
        result = await self._partial_result()
        return result.returncode if result.state == "INACTIVE" else None

    async def _partial_result(self) -> JobResult:
        async def progress() -> JobResult:
            client = await self._instance.client()
            with self._naming():
                result = await client.so_far(self.id)
                if result.state != "NEW":
                    return result
                await client.wait_state(self.id, "ACTIVE")
                return await client.so_far(self.id)

        if self._job._final is not None:
            return self._job._partial_result()
        return await self._here_or_in_thread(
            lambda: self._instance._response(f"job {self.f58}", progress()), lambda job, _: job._partial_result()
        )

    async def _call[T](self, function: Callable[[Job], T]) -> T:
        def call(flux: FluxInstance) -> T:
            if not self._is_user_known:
                # A guest must not reach another user's job with the rights of the owner.
                if (job := flux.job(self.id))._lifecycle is None:
                    self._job = job
                self._is_user_known = True
            return function(self._job)

        return await self._instance.call(call)

    async def _here_or_in_thread[T](self, wait: Callable[[], Awaitable[T]], block: Callable[[Job, float], T]) -> T:
        """Await ``wait``. If the job is purged, nested or another user's, call ``block`` with the twin instead."""
        # After a restart, the id of a lost job may belong to another one.
        if self._job._enclosing is None and not isinstance(self._job._source, LostJobs):
            try:
                return await wait()
            except FluxError as error:
                if error.errnum not in (errno.ENOENT, errno.EPERM):
                    raise
        return await self._in_thread(block)

    async def _in_thread[T](self, block: Callable[[Job, float], T]) -> T:
        """Call ``block`` with the twin and a short timeout, until it returns."""
        deadline = time.monotonic() + self._job._timeout
        while True:
            try:
                return await self._call(lambda job: block(job, _THREAD_WAIT))
            except JobTimeout as error:
                if isinstance(error, StalledJobTimeout) and not job_sync.time_left(deadline):
                    raise

    def _naming(self) -> AbstractContextManager[None]:
        return naming(f"job {self.f58}")

    @overload
    async def wait(self, state: None = None, timeout: Timeout | None = None) -> JobResult: ...

    @overload
    async def wait(self, state: AwaitedState, timeout: Timeout | None = None) -> None: ...

    async def wait(self, state: AwaitedState | None = None, timeout: Timeout | None = None) -> JobResult | None:
        """Wait for the job to finish and return its result.

        If a ``state`` such as ``"RUN"`` is given, wait only until the job has reached that state.
        """
        if state is None:
            return await self.result(timeout)
        await self._within(timeout, lambda: self._reach(state), lambda job: job.wait(state, 0))
        return None

    async def _reach(self, state: AwaitedState) -> None:
        try:
            await self._here_or_in_thread(
                lambda: self._unless_stalled(lambda client: client.wait_state(self.id, state)),
                lambda job, seconds: job.wait(state, seconds),
            )
        except JobLookupError:
            raise
        except LookupError as error:
            raise await self._unfulfilled(error) from None
        if job_sync.is_run(state):
            await self._call(lambda job: job.wait(state))

    async def result(self, timeout: Timeout | None = None) -> JobResult:
        """An alias of :meth:`wait` without a state."""
        return await self._within(timeout, self._result, lambda job: job.result(0))

    async def _result(self) -> JobResult:
        result = await self._here_or_in_thread(
            lambda: self._unless_stalled(lambda client: client.result(self.id)), Job.result
        )
        result._f58 = self.f58
        return result

    async def check(
        self,
        timeout: Timeout | None = None,
        *,
        strict: bool | None = None,
        ignore: str | re.Pattern[str] | Iterable[str | re.Pattern[str]] = (),
    ) -> None:
        """Wait for the job to finish, and raise JobFailed unless it and everything inside it have succeeded."""
        await self.result(timeout)
        await self._call(lambda job: job.check(strict=strict, ignore=ignore))

    async def _unless_stalled[T](self, wait: Callable[[AsyncFlux], Awaitable[T]]) -> T:
        """Await ``wait``, which may be repeated. Raise ClockError if it waits for a stopped clock."""
        client, watch = await self._instance.client(), self._instance.instance._stall_watch()
        while watch is not None:
            with suppress(TimeoutError), self._naming():
                return await running_loop().within(thresholds.FIRST_STALL_CHECK, wait(client))
            try:
                await running_loop().in_thread(watch.check)
            except ClockError as error:
                raise StalledJobTimeout(f"job {self.f58}: {error}\n{await self.story()}") from None
        with self._naming():
            return await wait(client)

    async def _within[T](
        self, timeout: Timeout | None, wait: Callable[[], Awaitable[T]], look: Callable[[Job], T]
    ) -> T:
        """Await ``wait``. After the timeout, ``look`` gets a result that is already there, or describes the job."""
        seconds = self._job._timeout if timeout is None else to_seconds(timeout)

        async def despite_stalls() -> T:
            while True:
                with suppress(StalledJobTimeout):
                    return await wait()

        try:
            if timeout is None:
                return await _within_default(seconds, wait)
            return await running_loop().within(seconds, despite_stalls())
        except StalledJobTimeout:
            raise
        except TimeoutError:
            pass
        return await _last_look(self._call(look), seconds)

    @overload
    async def output(
        self, timeout: Timeout | None = None, *, text: Literal[False] = False, files: bool | None = None
    ) -> JobOutput: ...

    @overload
    async def output(
        self, timeout: Timeout | None = None, *, text: Literal[True], files: bool | None = None
    ) -> JobText: ...

    async def output(
        self, timeout: Timeout | None = None, *, text: bool = False, files: bool | None = None
    ) -> JobOutput | JobText:
        """Wait for the job to finish and return its output. The keywords are those of :meth:`Job.output`."""
        output = await self._within(timeout, self._output, lambda job: job.output(0, files=False))
        if output.redirects:
            await self._call(lambda job: job._handle_output_files(output, files))
        return JobText(output) if text else output

    async def _output(self) -> JobOutput:
        if self._instance.instance._stall_watch():
            await self._result()
        return await self._here_or_in_thread(self._read_output, lambda job, seconds: job.output(seconds, files=False))

    async def _read_output(self) -> JobOutput:
        with self._naming():
            return await (await self._instance.client()).output(self.id)

    async def wait_event(self, name: str, timeout: Timeout | None = None) -> Any:  # noqa: ANN401 - an RFC 18 event
        """Wait for an event in the job's main event log. Raises JobLookupError if the job finishes without it."""
        return await self._within(timeout, lambda: self._event(name), lambda job: job.wait_event(name, 0))

    async def _event(self, name: str) -> Any:  # noqa: ANN401
        try:
            check_event(name)
        except LookupError as error:
            raise await self._unfulfilled(error) from None
        return await self._here_or_in_thread(
            lambda: self._unless_stalled(lambda client: self._find_event(client, name)),
            lambda job, seconds: job.wait_event(name, seconds),
        )

    async def _find_event(self, client: AsyncFlux, name: str) -> Any:  # noqa: ANN401
        async with aclosing(client.watch(self.id)) as events:
            async for event in events:
                if event["name"] == name:
                    return event
        raise await self._unfulfilled(f"no event {name!r}")

    async def wait_job(self, job: int | str, timeout: Timeout | None = None) -> AsyncJob:
        """Wait until a step has been submitted inside this job, and return it: see :meth:`Job.wait_job`."""
        step = await self._within(
            timeout,
            lambda: self._in_thread(lambda twin, left: twin.wait_job(job, left)),
            lambda twin: twin.wait_job(job, 0),
        )
        return AsyncJob(step, self._instance)

    async def _unfulfilled(self, reason: object) -> JobLookupError:
        return JobLookupError(f"job {self.f58}: {reason}\n{await self.story()}")

    async def cancel(self, note: str | None = None) -> None:
        """Cancel the job, and wait until its status is CANCELED, as :meth:`Job.cancel` does."""
        await self._call(lambda job: job.cancel(note))

    async def kill(self, signum: int | str = 15) -> None:
        """Send a signal to every task, once all of them have started."""
        await self._call(lambda job: job.kill(signum))

    async def info(self) -> dict[str, Any]:
        """Return the job's `job-list` attributes, such as ``name``, ``nodelist`` and ``t_run``."""
        return await self._call(lambda job: job.info())

    async def story(self) -> str:
        """Return a readable summary of the job."""
        return await self._call(lambda job: job.story())


_BLOCKING = {
    "call(lambda flux: ...), with a method of the instance": (
        "run kvs brokers kill dump log environ env events resources clock wait_status stop handle submit_mock"
        " jobs wait_all cancel_all program drain undrain stop_queue start_queue other_users allocation"
    ),
    **RESTART_NAMES,
}


class _SharedClient(AsyncFlux):
    """The connection of an AsyncFluxInstance."""

    async def __aexit__(self, *_: object) -> None:
        """Stay open: the instance and its jobs use this connection too, possibly in other tasks."""


class AsyncFluxInstance(Hinting):
    """An async wrapper around ``instance``. It connects on first use; call :meth:`close` to disconnect."""

    _others = _BLOCKING

    def __init__(self, instance: FluxInstance) -> None:
        self.instance = instance
        self._client: AsyncFlux | None = None
        # The blocking connections to the process of rank 0 that ``_client`` belongs to.
        self._beside: Connections | None = None

    def __repr__(self) -> str:
        return f"<AsyncFluxInstance of {self.instance!r}>"

    @property
    def size(self) -> int:
        """The number of brokers."""
        return self.instance.size

    @property
    def uri(self) -> str:
        """The FLUX_URI of the instance."""
        return self.instance.uri

    async def client(self) -> AsyncFlux:
        """The connection to rank 0: requests, streams, events and jobs. ``async with`` leaves it open."""
        connections = self.instance.lifecycle.run.connections
        if self._beside is not connections:
            # The instance, or its rank 0, has been restarted.
            self.close()
            self._beside = connections
        if self._client is None:
            client = _SharedClient(find_spared_uri(self.instance._endpoint))
            await client.open()
            await client.post(SPARE)
            if self._client is not None:
                # Another task has connected in the meantime.
                client.abort()
            else:
                self._client = client
        return self._client

    async def call[T](self, function: Callable[[FluxInstance], T]) -> T:
        """Call a function in a thread, with the instance: ``await flux.call(lambda flux: flux.kvs.get("a"))``.

        The thread's connection closes afterwards, so start and read a ``kvs.watch()`` in the same call.
        """

        def call() -> T:
            try:
                return function(self.instance)
            finally:
                # Close the connection of this thread, because the thread may never be used again.
                self.instance.lifecycle.close_connection()

        return await running_loop().in_thread(call)

    async def rpc(
        self, topic: str, payload: dict[str, Any] | None = None, *, rank: int = NODEID_ANY
    ) -> dict[str, Any]:
        """Send a request to ``rank`` or the nearest broker, and return the response. Raises FluxError."""
        with naming_rank(topic, rank, self.size):
            return await self._response(topic, (await self.client()).rpc(topic, payload, nodeid=rank))

    async def _response[T](self, what: str, request: Awaitable[T]) -> T:
        """Await a request for the instance's ``timeout``. Raises TimeoutError."""
        seconds = self.instance.settings.timeout
        try:
            return await running_loop().within_real(seconds, request)
        except TimeoutError:
            raise TimeoutError(f"{what}: no response within {seconds:g} s") from None

    async def getattr(self, name: str) -> str:
        """Return a broker attribute of rank 0. Raises FluxError."""
        try:
            return str((await self.rpc("attr.get", {"name": name}))["value"])
        except FluxError as error:
            if error.errnum != errno.ENOENT:
                raise
            raise missing_attribute(name, (await self.rpc("attr.list", rank=0))["names"]) from None

    async def submit(
        self, command: Command | Mapping[str, Any] | HasJobspec, *more: NoReturn, **how: Unpack[SubmitKeywords]
    ) -> AsyncJob:
        """Submit a command or jobspec. Accepts the same keywords as :meth:`FluxInstance.submit`."""
        submission = self.instance._submission(command, more, how)
        client = await self.client()
        request = client.submit(submission.jobspec, urgency=submission.urgency, flags=submission.flags)
        jobid = await self._response("submit()", request)
        return AsyncJob(self.instance._own_job(jobid), self)

    def job(self, jobid: JobId) -> AsyncJob:
        """Return the job with the given id, in any encoding (RFC 19)."""
        return AsyncJob(jobid, self)

    async def wait_job(self, job: int | str, timeout: Timeout | None = None) -> AsyncJob:
        """Wait until a job has been submitted, and return it: see :meth:`FluxInstance.wait_job`."""

        async def arrive() -> Job:
            while True:
                with suppress(JobTimeout):
                    return await self.call(lambda flux: flux.wait_job(job, _THREAD_WAIT))

        seconds = self.instance.lifecycle.timeout_or_default(timeout)
        with suppress(TimeoutError):
            if timeout is None:
                return AsyncJob(await _within_default(seconds, arrive), self)
            return AsyncJob(await running_loop().within(seconds, arrive()), self)
        return AsyncJob(await _last_look(self.call(lambda flux: flux.wait_job(job, 0)), seconds), self)

    def close(self) -> None:
        """Close the connection. This does not need a running event loop."""
        if self._client is not None:
            self._client.abort()
            self._client = None
