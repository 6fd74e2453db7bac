"""Share the waits of a stand-in's function with the processes of its launch.

The function runs in a thread of the test, but it stands for the work of a process. So whenever it waits, the process
waits too (``environment/stand_ins/stand_in.py``), which has three effects:

* A virtual clock can move, because it sees the process wait. If the function waits for a broker, the process watches
  that connection itself. Otherwise the clock could jump again between the response and the moment at which the thread
  wakes up.
* The process can react to a signal. The function continues only after that, if at all.
* The function ends with the process.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.clock.following.packages import is_real
from pytest_flux.environment.stand_ins import stand_in
from pytest_flux.instance.programs import real_waits
from pytest_flux.instance.programs.messages import describe_reactions, describe_wait
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket
from pytest_flux.system.unpatched import _thread, select

if TYPE_CHECKING:
    from types import FrameType

    from pytest_flux.instance.programs.outcome import Outcome
    from pytest_flux.instance.programs.server import Request


class TaskEnded(BaseException):
    """Ends a function whose process has exited. Like SystemExit, it passes through ``except Exception``."""


class Task:
    """The process behind ``request``. ``clock`` is the path of the clock's socket, or empty."""

    def __init__(self, request: Request, rank: int, clock: str) -> None:
        self.request = request
        self.rank = rank
        self.clock = clock
        self.reactions: Mapping[int, Outcome] = {}
        """Those that the process has until the function returns."""

    def begin_wait(
        self, seconds: float, descriptors: Collection[int] = (), *, is_virtual: bool, confirms: bool
    ) -> None:
        """Let the process wait for ``seconds``, until a descriptor is readable, or until the next message."""
        wait = describe_wait(self.request, self.clock if is_virtual else "", seconds)
        reactions = describe_reactions(self.request, self.reactions, self.clock)
        # The process may have been killed.
        with suppress(OSError):
            self.request.send(stand_in.WAIT, (wait, reactions, confirms), descriptors)

    def end_wait(self) -> None:
        """End the wait of :meth:`begin_wait`."""
        with suppress(OSError):
            self.request.send(stand_in.RESUME, None)

    def await_confirmation(self) -> None:
        """Block until the process has finished its wait, including any reactions. Raises TaskEnded."""
        with suppress(OSError):
            if self.request.connection.recv(1):
                return
        raise TaskEnded

    def require_alive(self) -> None:
        """Raise TaskEnded if the process has exited."""
        poll = select.poll()
        poll.register(self.request.connection.fileno(), select.POLLHUP)
        if poll.poll(0):
            raise TaskEnded


class OtherTasks:
    """The tasks of a launch that wait while its function runs for the first one. They must not hold the clock."""

    def __init__(self) -> None:
        self._lock = _thread.allocate_lock()
        self._tasks: list[Task] = []
        self._find_reactions: Callable[[Task], Mapping[int, Outcome]] | None = None
        self._is_over = False

    def add(self, task: Task) -> None:
        """Add a task, before it waits for the lock of the launch."""
        with self._lock:
            if not self._is_over:
                self._tasks.append(task)
                self._let_wait(task)

    @contextmanager
    def waiting(self, first: Task, find_reactions: Callable[[Task], Mapping[int, Outcome]]) -> Iterator[None]:
        """In this block, the tasks count as sleeping. ``first`` must hold the clock until they have woken."""
        with self._lock:
            self._tasks.remove(first)
            self._find_reactions = find_reactions
            first.reactions = find_reactions(first)
            for task in self._tasks:
                self._let_wait(task)
        try:
            yield
        finally:
            with self._lock:
                self._find_reactions = None
                for task in self._tasks:
                    task.end_wait()

    def close(self) -> None:
        """Forget the tasks, because the launch has its plan."""
        with self._lock:
            self._is_over, self._tasks = True, []

    def _let_wait(self, task: Task) -> None:
        if self._find_reactions is not None:
            task.reactions = self._find_reactions(task)
            if task.clock or task.reactions:
                task.begin_wait(inf, is_virtual=True, confirms=False)


@contextmanager
def holding_clock(task: Task) -> Iterator[None]:
    """In this block, this thread holds the clock, except while it waits on it. Its waits may raise TaskEnded."""
    with ExitStack() as stack:
        stack.callback(_stop_acting)
        acting_for.wait = partial(_wait_for_broker, task)
        if task.clock:
            connection = stack.enter_context(closing(socket(AF_UNIX, SOCK_STREAM)))
            connection.connect_ex(task.clock)
            acting_for.sleep = partial(_sleep_on_clock, task)
            acting_for.hold = partial(_set_hold, connection, task.request.pid)
            acting_for.hold(True)
        yield


def _stop_acting() -> None:
    acting_for.wait = acting_for.sleep = acting_for.hold = None


def _set_hold(connection: socket, pid: int, is_firm: bool) -> None:
    # The instance may have ended.
    with suppress(OSError):
        message = b'{"calling": %d, "thread": %d, "reads": %d}\n' % (pid, threading.get_native_id(), not is_firm)
        connection.sendall(message)


def _is_cleaning_up() -> bool:
    """Whether TaskEnded has led this thread into a ``finally`` clause or ``__exit__``, whose waits must finish."""
    error = sys.exception()
    while error is not None and not isinstance(error, TaskEnded):
        error = error.__context__
    return error is not None


@contextmanager
def _sharing_wait(task: Task, descriptors: Collection[int] = (), *, is_virtual: bool) -> Iterator[None]:
    task.require_alive()
    is_shared = bool(task.reactions or (is_virtual and task.clock))
    if is_shared:
        task.begin_wait(inf, descriptors, is_virtual=is_virtual, confirms=bool(task.reactions))
    try:
        yield
    finally:
        if is_shared:
            task.end_wait()
    if task.reactions:
        task.await_confirmation()
    task.require_alive()


def _wait_for_broker(
    task: Task, poll: select.poll, timeout: float | None, descriptors: Collection[int], **_: bool
) -> list[tuple[int, int]]:
    if waiting.real_time.depth or _is_cleaning_up():
        return poll.poll(timeout)
    with _sharing_wait(task, descriptors, is_virtual=True):
        poll.register(task.request.connection.fileno(), select.POLLHUP)
        try:
            return poll.poll(timeout)
        finally:
            poll.unregister(task.request.connection.fileno())


def _sleep_on_clock(task: Task, seconds: float) -> None:
    task.begin_wait(seconds, is_virtual=True, confirms=True)
    task.await_confirmation()


def sharing_real_waits(task: Task) -> AbstractContextManager[None]:
    """In this block, also share this thread's real sleeps, and its waits for events and subprocesses.

    These cannot be interrupted, so the function ends when they are over.
    """

    def around_wait(caller: FrameType) -> AbstractContextManager[None] | None:
        if _is_users(caller) and not _is_cleaning_up():
            return _sharing_wait(task, is_virtual=False)
        return None

    return real_waits.observing(around_wait)


def _is_users(frame: FrameType) -> bool:
    """Our own operations must not be cut short, and neither must ``Thread.start()``, which waits for an event."""
    module = frame.f_globals.get("__name__") or ""
    return not is_real(module) and module != "threading" and not waiting.real_time.depth
