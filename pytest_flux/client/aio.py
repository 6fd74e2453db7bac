"""The client for programs that run in an event loop of asyncio or trio, or of anyio on top of either.

It shares its protocol, :class:`~pytest_flux.client.core.ClientCore`, with the blocking client, and has no thread.

Some task must read from the socket. Usually, a background task does this. But such a task must be started and ended
in the same loop, and trio has no tasks without a nursery. So there is no background task. A task that waits for an
answer reads for all tasks, unless another task is reading already. It reads until its own answer has arrived, and
wakes the other tasks after each read. If it is cancelled, the next task takes over. Writing works in the same way.

:class:`AsyncioLoop` and :class:`TrioLoop` have the few functions that we need from a loop: wait for a socket, wait
for an event, and call a function in a thread.
"""

from __future__ import annotations

import asyncio
import errno
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

from pytest_flux.client import waiting
from pytest_flux.client.connection import connect, core_from_environ, default_uri, describe_hang_up, encode_payload
from pytest_flux.client.core import NODEID_UPSTREAM, Call
from pytest_flux.client.job_follow import (
    CANCEL_TOPIC,
    MAIN,
    OUTPUT,
    WAIT_FOR_CREATION,
    JobOutput,
    JobResult,
    OutputLog,
    events_of,
    reaching,
    watch_request,
)
from pytest_flux.client.jobs import job_id, signal_number, signed_request, submit_again
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_state import URGENCY_DEFAULT
from pytest_flux.protocol.message import MATCHTAG_NONE, NODEID_ANY, Message
from pytest_flux.system.alarms import alarm
from pytest_flux.system.sockets import SHUT_RDWR, socket

if TYPE_CHECKING:
    from typing_extensions import Self

    from pytest_flux.client.connection import Payload
    from pytest_flux.client.jobs import JobId, Jobspec
    from pytest_flux.protocol.eventlog import Event


_T = TypeVar("_T")


class _Signal(Protocol):
    """The methods that events of asyncio and trio have in common."""

    def set(self) -> object: ...

    async def wait(self) -> object: ...


_CHUNK = 1 << 16


class AsyncioLoop:
    """The interface to a running asyncio loop."""

    def make_signal(self) -> _Signal:
        """Make an event that tasks can wait for."""
        return asyncio.Event()

    async def until_readable(self, connection: socket) -> None:
        """Wait for input."""
        loop = asyncio.get_running_loop()
        await self._until(lambda wake: loop.add_reader(connection, wake), lambda: loop.remove_reader(connection))

    async def until_writable(self, connection: socket) -> None:
        """Wait for room for output."""
        loop = asyncio.get_running_loop()
        await self._until(lambda wake: loop.add_writer(connection, wake), lambda: loop.remove_writer(connection))

    async def _until(self, begin: Callable[[Callable[[], None]], object], end: Callable[[], object]) -> None:
        ready = asyncio.Event()
        begin(ready.set)
        try:
            await ready.wait()
        finally:
            end()

    async def in_thread(self, function: Callable[[], _T]) -> _T:
        """Call a function in a thread."""
        return await asyncio.get_running_loop().run_in_executor(None, function)

    async def within(self, seconds: float, wait: Awaitable[_T]) -> _T:
        """Await ``wait``, but cancel it and raise TimeoutError after ``seconds``."""
        try:
            return await asyncio.wait_for(wait, seconds)
        except asyncio.TimeoutError:
            # Before Python 3.11, this is not the built-in class.
            raise TimeoutError from None

    async def within_real(self, seconds: float, wait: Awaitable[_T]) -> _T:
        """Like :meth:`within`, but count real seconds even if the clock of the loop is virtual."""
        loop, task, has_expired = asyncio.get_running_loop(), asyncio.ensure_future(wait), False

        def expire() -> None:
            nonlocal has_expired
            has_expired = task.cancel()

        try:
            with alarm(seconds, lambda: loop.call_soon_threadsafe(expire)):
                return await task
        except asyncio.CancelledError:
            if has_expired:
                raise TimeoutError from None
            raise


class TrioLoop:
    """The interface to a running trio loop."""

    def make_signal(self) -> _Signal:
        """Make an event that tasks can wait for."""
        import trio

        signal: _Signal = trio.Event()
        return signal

    async def until_readable(self, connection: socket) -> None:
        """Wait for input."""
        import trio

        await trio.lowlevel.wait_readable(connection)

    async def until_writable(self, connection: socket) -> None:
        """Wait for room for output."""
        import trio

        await trio.lowlevel.wait_writable(connection)

    async def in_thread(self, function: Callable[[], _T]) -> _T:
        """Call a function in a thread."""
        import trio

        result: _T = await trio.to_thread.run_sync(function, abandon_on_cancel=True)
        return result

    async def within(self, seconds: float, wait: Awaitable[_T]) -> _T:
        """Await ``wait``, but cancel it and raise TimeoutError after ``seconds``."""
        import trio

        with trio.move_on_after(max(seconds, 0)):
            return await wait
        raise TimeoutError

    async def within_real(self, seconds: float, wait: Awaitable[_T]) -> _T:
        """Like :meth:`within`, but count real seconds even if the clock of the loop is virtual."""
        import trio

        token = trio.lowlevel.current_trio_token()
        with trio.CancelScope() as scope, alarm(seconds, lambda: token.run_sync_soon(scope.cancel)):
            return await wait
        raise TimeoutError


def running_loop() -> AsyncioLoop | TrioLoop:
    """The interface to the running loop, of asyncio or trio."""
    trio: Any = sys.modules.get("trio")
    return TrioLoop() if trio is not None and trio.lowlevel.in_trio_run() else AsyncioLoop()


class AsyncFlux:
    """A connection to one broker: ``async with AsyncFlux(uri) as flux``. Raises the same errors as ``Flux``.

    Attributes that are not described here are internal.
    """

    def __init__(self, uri: str | None = None) -> None:
        self.uri = uri or default_uri()
        self._core = core_from_environ()
        # The rank of our broker. It is requested before the first request to the parent.
        self._own_rank = 0
        self._error: OSError | None = None
        self._socket: socket | None = None
        self._loop: AsyncioLoop | TrioLoop
        # Whether a task is reading from the socket, whether a task is writing to the socket, and the event of asyncio
        # or trio that wakes the waiting tasks.
        self._reading = False
        self._writing = False
        self._changed: _Signal | None = None

    def __repr__(self) -> str:
        return f"<AsyncFlux {self.uri}>"

    async def __aenter__(self) -> Self:
        if self._socket is None:
            await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.abort()

    async def open(self) -> None:
        """Connect. Raises OSError."""
        self._loop = running_loop()
        # Connect in a thread: if the broker is just starting, this takes several attempts.
        self._socket = await self._loop.in_thread(lambda: connect(self.uri))
        self._socket.setblocking(False)
        try:
            waiting.before_request(waiting.GREETING)
            await self._wait_for(lambda: self._core.ready)
        except BaseException:
            self.abort()
            raise

    async def close(self) -> None:
        """Close the connection. Tasks that still use it get ConnectionError."""
        self.abort()

    def abort(self) -> None:
        """Close the connection immediately. This does not need a running event loop."""
        self._error = self._error or ConnectionError(errno.ENOTCONN, "the connection is closed", self.uri)
        if self._socket is None:
            return
        if self._reading or self._writing:
            # Wake the tasks that use the socket. The last of them closes it.
            self._socket.shutdown(SHUT_RDWR)
        else:
            self._socket.close()
        self._wake()

    # -- requests

    async def rpc(self, topic: str, payload: Payload = None, *, nodeid: int = NODEID_ANY) -> dict[str, Any]:
        """Send a request, and wait for the answer. Raises FluxError."""
        call = await self._begin(Call(topic, nodeid), payload)
        try:
            return _json(await self._next(call))
        finally:
            self._core.abandon(call)

    async def post(self, topic: str, payload: Payload = None) -> None:
        """Send a request that needs no response."""
        self._check()
        self._core.post(topic, encode_payload(payload))
        await self._flush()

    async def stream(
        self, topic: str, payload: Payload = None, *, nodeid: int = NODEID_ANY, cancel: str | None = None
    ) -> AsyncGenerator[dict[str, Any], None]:
        """Send a request and yield its responses until the stream ends.

        If you stop iterating early, a request is sent to ``cancel`` (default: ``<service>.cancel``). Most services do
        not support cancellation; their remaining responses are discarded.
        """
        call = Call(topic, nodeid, streaming=True)
        try:
            await self._begin(call, payload)
            while True:
                message = await self._next(call)
                if message.errnum == errno.ENODATA:
                    return
                yield _json(message)
        finally:
            if call.matchtag != MATCHTAG_NONE and not call.finished:
                request = encode_payload({"matchtag": call.matchtag})
                self._core.post(cancel or f"{topic.partition('.')[0]}.cancel", request, nodeid, self._own_rank)
                self._core.abandon(call)
                # If the connection is closed, the stream has already ended.
                with suppress(ConnectionError):
                    await self._flush()

    async def subscribe(self, topic: str) -> None:
        """Subscribe to the events whose topic begins with ``topic``."""
        await self.rpc("event.subscribe", {"topic": topic})

    async def event(self) -> Message:
        """Wait for the next event."""
        await self._wait_for(lambda: bool(self._core.events))
        return self._core.events.popleft()

    # -- jobs

    async def submit(self, jobspec: Jobspec, *, urgency: int = URGENCY_DEFAULT, flags: int = 0) -> int:
        """Submit a job, and return its id."""
        try:
            return int((await self.rpc("job-ingest.submit", signed_request(jobspec, urgency, flags)))["id"])
        except FluxError as error:
            return await running_loop().in_thread(partial(submit_again, error, self.uri, jobspec, urgency, flags))

    async def watch(self, jobid: JobId, path: str = MAIN, *, wait: bool = False) -> AsyncGenerator[Event, None]:
        """The events of one log of a job, until the log is complete. With ``wait``, the log need not exist yet."""
        request = watch_request(job_id(jobid), path, WAIT_FOR_CREATION if wait else 0)
        # Close the generator here: trio requires that.
        async with aclosing(self.stream("job-info.eventlog-watch", request, cancel=CANCEL_TOPIC)) as answers:
            async for answer in answers:
                for event in events_of(answer):
                    yield event

    async def wait_state(self, jobid: JobId, state: str) -> None:
        """Wait until the job is or was in a state, or has a result.

        Raises LookupError if the job ends without reaching that state or result.
        """
        has_reached, result = reaching(state), JobResult(job_id(jobid))
        async with aclosing(self.watch(jobid)) as events:
            async for event in events:
                result.add(event)
                if has_reached(result):
                    return
        raise LookupError(f"never {state}: {result.status}")

    async def so_far(self, jobid: JobId) -> JobResult:
        """Return the job's current state and result without waiting."""
        answer = await self.rpc("job-info.lookup", {"id": job_id(jobid), "keys": [MAIN], "flags": 0})
        return JobResult(job_id(jobid), decode_eventlog(answer[MAIN]))

    async def result(self, jobid: JobId) -> JobResult:
        """Wait for the job to finish and return its result."""
        result = JobResult(job_id(jobid))
        async with aclosing(self.watch(jobid)) as events:
            async for event in events:
                result.add(event)
        return result

    async def output(self, jobid: JobId) -> JobOutput:
        """Wait for the job to finish and return its output."""
        await self.result(jobid)
        log = OutputLog()
        try:
            async with aclosing(self.watch(jobid, OUTPUT)) as events:
                async for event in events:
                    log.add(event)
        except FluxError as error:
            # ENOENT means that the job has no output, because it never ran.
            if error.errnum != errno.ENOENT:
                raise
        log.finish()
        return log.output

    async def cancel(self, jobid: JobId, note: str | None = None) -> None:
        """Cancel a job."""
        request: dict[str, Any] = {"id": job_id(jobid), "type": "cancel", "severity": 0}
        await self.rpc("job-manager.raise", request if note is None else {**request, "note": note})

    async def kill(self, jobid: JobId, signum: int | str = 15) -> None:
        """Send a signal to every task."""
        await self.rpc("job-manager.kill", {"id": job_id(jobid), "signum": signal_number(signum)})

    # -- the connection

    async def _begin(self, call: Call, payload: Payload) -> Call:
        self._check()
        if call.nodeid == NODEID_UPSTREAM:
            self._own_rank = int((await self.rpc("attr.get", {"name": "rank"}))["value"])
        waiting.before_request(call.topic)
        self._core.begin(call, encode_payload(payload), self._own_rank)
        await self._flush()
        return call

    async def _next(self, call: Call) -> Message:
        await self._wait_for(lambda: bool(call.responses))
        return call.responses.popleft()

    def _check(self) -> socket:
        if self._error is not None:
            raise self._error
        if self._socket is None:
            raise ConnectionError(errno.ENOTCONN, "there is no connection", self.uri)
        return self._socket

    async def _flush(self) -> None:
        """Send all output. If this task is cancelled, another one sends the rest, so that no message is cut."""
        while self._core.output:
            connection = self._check()
            if self._writing:
                await self._until_changed()
                continue
            try:
                sent = connection.send(memoryview(self._core.output)[:_CHUNK].tobytes())
            except BlockingIOError:
                self._writing = True
                try:
                    await self._loop.until_writable(connection)
                finally:
                    self._writing = False
                    self._settle()
            except OSError as error:
                raise OSError(error.errno or errno.ECONNRESET, error.strerror, self.uri) from None
            else:
                del self._core.output[:sent]

    async def _wait_for(self, is_there: Callable[[], bool]) -> None:
        """Wait until ``is_there`` is true: read from the socket, or let another task read."""
        while not is_there():
            connection = self._check()
            if self._reading:
                await self._until_changed()
                continue
            self._reading = True
            try:
                await self._loop.until_readable(connection)
                self._receive(connection)
            finally:
                self._reading = False
                self._settle()

    def _receive(self, connection: socket) -> None:
        try:
            data = connection.recv(_CHUNK)
            if data:
                self._core.feed(data)
            else:
                text = describe_hang_up(self.uri, has_greeting=self._core.ready)
                self._fail(ConnectionResetError(errno.ECONNRESET, text, self.uri))
        except BlockingIOError:
            pass
        except OSError as error:
            self._fail(OSError(error.errno or errno.ECONNRESET, error.strerror, self.uri))
        except ValueError as error:
            # The received data is not a message of Flux.
            self._fail(ConnectionError(errno.EPROTO, str(error), self.uri))

    def _fail(self, error: OSError) -> None:
        self._error = self._error or error

    async def _until_changed(self) -> None:
        if self._changed is None:
            self._changed = self._loop.make_signal()
        await self._changed.wait()

    def _settle(self) -> None:
        """Wake the other tasks. Close the socket if the connection has failed and no task uses it any more."""
        if self._error is not None and self._socket is not None and not self._reading and not self._writing:
            self._socket.close()
        self._wake()

    def _wake(self) -> None:
        if self._changed is not None:
            self._changed.set()
            self._changed = None


def _json(message: Message) -> dict[str, Any]:
    if message.errnum:
        raise FluxError(message.errnum, message.text())
    return message.json() if message.payload else {}
