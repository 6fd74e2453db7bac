"""Jobs as futures: a ``concurrent.futures.Executor`` that runs jobspecs, like flux-core's ``FluxExecutor``."""

from __future__ import annotations

import threading
from collections import deque
from concurrent.futures import Executor, Future
from contextlib import suppress

from pytest_flux.client.handle import Flux
from pytest_flux.client.job_follow import JobFollower, JobResult
from pytest_flux.client.timeouts import optional_seconds
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import URGENCY_DEFAULT
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import os, select

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from pytest_flux.client.connection import Rpc
    from pytest_flux.client.jobs import Jobspec
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.protocol.eventlog import Event

    EventCallback = Callable[["JobFuture", Event], object]


class JobError(RuntimeError):
    """An exception (RFC 21) ended a job before it ran. The text has the exception's type and note."""


class JobFuture(Future[int]):
    """The future of a job.

    Its result is the job's return code, negative for a signal. Its exception is JobError or FluxError.
    """

    def __init__(self, executor: JobExecutor) -> None:
        super().__init__()
        self._executor = executor
        self._jobid: Future[int] = Future()
        self._events: list[Event] = []
        self._callbacks: dict[str | None, list[EventCallback]] = {}
        self._lock = threading.Lock()

    def jobid(self, timeout: Timeout | None = None) -> int:
        """The job's id, once it is submitted.

        Raises TimeoutError and CancelledError of `concurrent.futures`, and FluxError if the job was refused.
        """
        return self._jobid.result(optional_seconds(timeout))

    def result(self, timeout: Timeout | None = None) -> int:
        """Wait for the job, and return its return code."""
        return super().result(optional_seconds(timeout))

    def exception(self, timeout: Timeout | None = None) -> BaseException | None:
        """Wait for the job, and return the error that kept it from running, if any."""
        return super().exception(optional_seconds(timeout))

    def add_jobid_callback(self, callback: Callable[[JobFuture], object]) -> None:
        """Call back when the id is known, or when the submission has failed; at once if that has already happened."""
        self._jobid.add_done_callback(lambda _: callback(self))

    def add_event_callback(self, name: str | None, callback: EventCallback) -> None:
        """Call back for each event named ``name`` (None: for all events), including past ones."""
        with self._lock:
            self._callbacks.setdefault(name, []).append(callback)
            past = list(self._events)
        for event in past:
            if name in (None, event["name"]):
                self._call(callback, event)

    def events(self) -> list[Event]:
        """The events that have arrived so far."""
        with self._lock:
            return list(self._events)

    def cancel(self) -> bool:
        """Cancel the job.

        Returns True if the job had not been submitted yet. Otherwise, the result of the future shows whether the job
        ran.
        """
        if super().cancel():
            self._jobid.cancel()
            return True
        if not self.done():
            self._executor._ask_to_cancel(self)
        return False

    def _event(self, event: Event) -> None:
        with self._lock:
            self._events.append(event)
            callbacks = [*self._callbacks.get(event["name"], ()), *self._callbacks.get(None, ())]
        for callback in callbacks:
            self._call(callback, event)

    def _call(self, callback: EventCallback, event: Event) -> None:
        try:
            callback(self, event)
        except Exception:
            # Log the error and continue with the other callbacks, as all futures do.
            import logging

            logging.getLogger(__name__).exception("exception calling callback for %r", self)


class JobExecutor(Executor):
    """An executor whose thread submits jobspecs, follows the jobs, and completes their futures."""

    def __init__(self, uri: str | None = None) -> None:
        self._flux = Flux(uri)
        self._orders: deque[Callable[[], None]] = deque()
        self._wakeup = os.pipe()
        for fd in self._wakeup:
            os.set_blocking(fd, False)
        self._active: set[JobFuture] = set()
        self._is_over = False
        self._closing = False
        # The lock protects the set of futures, because the thread removes those that it completes.
        self._lock = threading.RLock()
        self._thread = threading.Thread(target=self._run, name="flux-executor", daemon=True)
        self._thread.start()

    def submit(  # type: ignore[override]
        self, jobspec: Jobspec, /, *, urgency: int = URGENCY_DEFAULT, flags: int = 0
    ) -> JobFuture:
        """Submit a job. The future reports errors in the jobspec. Raises RuntimeError after ``shutdown``."""
        future = JobFuture(self)
        self._order(lambda: self._begin(future, jobspec, urgency, flags), future)
        return future

    def attach(self, jobid: int) -> JobFuture:
        """The future of a job that was submitted elsewhere. Raises RuntimeError after ``shutdown``."""
        future = JobFuture(self)
        self._order(lambda: self._follow(future, jobid) if future.set_running_or_notify_cancel() else None, future)
        return future

    def _order(self, order: Callable[[], None], future: JobFuture | None = None) -> None:
        """Pass a task to the thread."""
        with self._lock:
            if future is not None:
                if self._closing:
                    raise RuntimeError("cannot schedule new futures after shutdown")
                self._active.add(future)
                future.add_done_callback(self._forget)
            if not self._is_over:
                self._orders.append(order)
                # Ignore a full pipe: its data will wake the thread anyway.
                with suppress(BlockingIOError):
                    os.write(self._wakeup[1], b"x")

    def _forget(self, future: Future[int]) -> None:
        with self._lock:
            self._active.discard(future)

    def map(self, *_: Any, **__: Any) -> Any:  # noqa: ANN401
        """Not supported: submit jobspecs one by one. Raises NotImplementedError."""
        raise NotImplementedError("submit jobspecs one by one")

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Accept no more jobs. ``cancel_futures`` cancels unfinished jobs, ``wait`` waits until all have ended."""
        with self._lock:
            self._closing = True
            futures = list(self._active) if cancel_futures else []
        for future in futures:
            future.cancel()
        self._order(lambda: None)
        if wait and threading.current_thread() is not self._thread:
            self._thread.join()

    # -- in the thread

    def _run(self) -> None:
        poll = select.poll()
        for fd in (self._flux.fileno(), self._wakeup[0]):
            poll.register(fd, select.POLLIN)
        try:
            while not (self._closing and not self._active and not self._orders):
                poll.modify(self._flux, select.POLLIN | (select.POLLOUT if self._flux.has_output else 0))
                for fd, _ in waiting.wait_for_input(poll, None, (self._flux.fileno(), self._wakeup[0])):
                    if fd == self._wakeup[0]:
                        os.read(fd, 4096)
                while self._orders:
                    self._orders.popleft()()
                self._flux.dispatch()
        except Exception as error:  # noqa: BLE001, on any error, nobody must wait for a job for ever
            self._fail(error)
        finally:
            with self._lock:
                self._is_over = True
                self._flux.close()
                for fd in self._wakeup:
                    os.close(fd)

    def _fail(self, error: Exception) -> None:
        """Set an error on all futures that are not done, for example if the broker is gone."""
        with self._lock:
            self._closing = True
            active = list(self._active)
        for future in active:
            if not future.running() and not future.set_running_or_notify_cancel():
                continue
            for each in (future._jobid, future):
                if not each.done():
                    each.set_exception(error)

    def _begin(self, future: JobFuture, jobspec: Jobspec, urgency: int, flags: int) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            rpc = self._flux.jobs.begin_submit(jobspec, urgency=urgency, flags=flags)
        except (TypeError, ValueError, KeyError) as error:
            # The object is not a jobspec, or cannot be written as JSON.
            future._jobid.set_exception(error)
            future.set_exception(error)
            return
        rpc.then(lambda rpc: self._submitted(future, rpc))

    def _submitted(self, future: JobFuture, rpc: Rpc) -> None:
        try:
            jobid = int(rpc.get()["id"])
        except FluxError as error:
            future._jobid.set_exception(error)
            future.set_exception(error)
            return
        self._follow(future, jobid)

    def _follow(self, future: JobFuture, jobid: int) -> None:
        follower, result = JobFollower(self._flux, jobid), JobResult(jobid)

        def take(event: Event) -> None:
            result.add(event)
            future._event(event)

        follower.on_event, follower.on_exec, follower.on_output = take, None, None
        follower.on_done = lambda: _complete(future, follower, result)
        follower.start()
        future._jobid.set_result(jobid)

    def _ask_to_cancel(self, future: JobFuture) -> None:
        def cancel() -> None:
            if not future._jobid.done():
                # The job has no id yet. Cancel it when the answer to its submission comes.
                future.add_jobid_callback(lambda future: self._ask_to_cancel(future) if not future.done() else None)
            elif not future.done():
                self._flux.jobs.begin_raise(future.jobid()).abandon()

        self._order(cancel)


def _complete(future: JobFuture, follower: JobFollower, result: JobResult) -> None:
    if follower.error is not None:
        future.set_exception(follower.error)
    elif not result.success and not result.waitstatus:
        # No return code tells of the failure: the job never ran, or its tasks exited with 0 after an exception.
        kind, _, note = result.exception or (None, 0, "")
        future.set_exception(JobError(f"{kind}: {note}"))
    else:
        future.set_result(result.returncode)
