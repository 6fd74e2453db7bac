"""A thread that follows the clock of an instance, and one wait of such a thread."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.clock.following.polls import Polls
from pytest_flux.clock.loops import Loop
from pytest_flux.system.sockets import MSG_DONTWAIT, socket, socketpair
from pytest_flux.system.unpatched import _thread, os, select

if TYPE_CHECKING:
    from pytest_flux.clock.holds import Hold

MICROSECONDS = 1_000_000


class PrivateSocket:
    """A socket of ours in a user's process. A daemon may close all descriptors, and then reuse their numbers."""

    def __init__(self, owned: socket) -> None:
        self.socket = owned
        self._identity = self._identify()

    def _identify(self) -> tuple[int, int] | None:
        try:
            found = os.fstat(self.socket.fileno())
        except OSError:
            return None
        return found.st_dev, found.st_ino

    @property
    def is_intact(self) -> bool:
        """Whether the descriptor is still ours."""
        return self._identity is not None and self._identity == self._identify()

    def close(self) -> None:
        """Close the descriptor, if it is still ours."""
        is_intact, descriptor = self.is_intact, self.socket.detach()
        if is_intact:
            with suppress(OSError):
                os.close(descriptor)


class Waker:
    """Interrupts a wait for descriptors. It is not a pipe, because ``effects.py`` counts calls of write()."""

    def __init__(self) -> None:
        self._ends = [PrivateSocket(end) for end in socketpair()]
        self.descriptor = self._ends[0].socket.fileno()

    @property
    def is_intact(self) -> bool:
        """See PrivateSocket."""
        return self._ends[0].is_intact and self._ends[1].is_intact

    def wake(self) -> None:
        """Make the descriptor readable."""
        try:
            self._ends[1].socket.send(b"x")
        except OSError:
            # The thread has exited in the meantime.
            return

    def clear(self) -> None:
        """Undo :meth:`wake`."""
        try:
            self._ends[0].socket.recv(64, MSG_DONTWAIT)
        except BlockingIOError:
            return

    def close(self) -> None:
        """Close the sockets."""
        for end in self._ends:
            end.close()


class Wait:
    """One wait. ``deadline`` is in microseconds since the epoch, and infinite if there is none.

    The thread blocks on ``gate``, a locked lock, or on ``descriptors`` and a ``waker``.
    """

    is_over = has_real_timeout = False
    is_released = False
    """Whether another thread has ended the wait, which only lasts until all threads are waiting."""
    descriptors: Collection[int] = ()
    """The descriptors that the thread waits to read, or a dictionary with the poll() flags of each."""
    waker: Waker | None = None
    is_done: Callable[[], bool] | None = None
    """Tells whether the wait is over, for waits that have no descriptor. It may be called in any thread."""
    # For stretch.py: a later deadline, which holds as long as ``events`` and ``shared_event`` are the latest.
    stretched = length = math.inf
    events = -1
    shared_event = -math.inf
    start = 0
    is_idle_poll = False
    has_work: Callable[[], bool] | None = None
    """For a poll: tells whether it would find anything. Until then, its deadline does not count."""

    def __init__(self, deadline: float) -> None:
        self.deadline = deadline
        self.gate = _thread.allocate_lock()
        self.gate.acquire()

    def end(self) -> None:
        """Let the thread continue. Only the first call has an effect."""
        if not self.is_over:
            self.is_over = True
            if self.waker is None:
                self.gate.release()
            else:
                self.waker.wake()

    def has_input(self) -> bool:
        """Whether the wait is about to end before its deadline."""
        if self.is_done is not None:
            return self.is_done()
        if not self.descriptors:
            return False
        poll, flags = select.poll(), self.descriptors if isinstance(self.descriptors, dict) else {}
        for descriptor in self.descriptors:
            poll.register(descriptor, flags.get(descriptor, select.POLLIN))
        return bool(poll.poll(0))


class Step(Wait):
    """The wait of a caller for which the mover takes one step, up to ``horizon`` (``stepping.py``)."""

    stops_short = False
    """Whether time stays where it is if nothing is due up to the horizon."""
    has_condition = False
    """Whether the caller waits for something that an event, a thread or a member may bring about."""
    reach = math.inf
    """The microseconds by which a woken thread or member may move time by itself."""
    thread_reach = math.inf
    """A further limit for the test's threads."""
    gives_up_at = math.inf
    """The real time at which the step ends in any case."""
    has_moved = False
    next = 0.0
    """The earliest deadline, if nothing held time at the end of the step."""

    def __init__(self, horizon: float, force: Callable[[Hold], bool]) -> None:
        super().__init__(math.inf)
        self.horizon, self.force = horizon, force

    def note_change(self) -> None:
        """Record that the condition may have become true, so that nobody may move time before the next check."""
        if self.has_condition:
            self.reach = 0


class FollowedThread:
    """A thread whose clock is that of an instance."""

    def __init__(self) -> None:
        self.wait: Wait | None = None
        """The innermost wait: a finalizer or a signal handler may wait in the middle of another wait."""
        self.is_adopted = False
        """Whether the thread is older than the block (``earlier_threads.py``)."""
        # These are for stretch.py.
        self.has_work: Callable[[], bool] | None = None
        self.is_executor = self.was_idle_poll = False
        self.last_long_wait = self.last_length = self.last_deadline = 0.0
        self.silent_polls = 0
        self.loop = Loop()
        self.polls = Polls()
        # The number of unanswered requests, and the real milliseconds to wait for an answer before the thread counts
        # as waiting. ``is_asking`` is true during that time.
        self.asked = 0
        self.response_timeout_ms = 0
        self.is_asking = False
        self.answering: Collection[int] = ()
        """The descriptors on which an answer has just arrived. More of it may follow."""
        # The number of times that the thread has read a monotonic clock since its last wait.
        self.clock_reads = 0
        self.error: BaseException | None = None
        self.done = threading.Event()
        self.ident = self.native_id = 0
        self.spare_wakers: list[Waker] = []
        self._real_time: dict[str, int] = {}

    def attach(self) -> None:
        """Record that the current thread is this one."""
        self.ident, self.native_id = threading.get_ident(), threading.get_native_id()
        # The dictionary of a thread-local object belongs to the current thread, but other threads can read it.
        self._real_time = vars(waiting.real_time)

    @property
    def open_wait(self) -> Wait | None:
        """The wait that blocks the thread; None if the thread counts as running."""
        wait = self.wait
        return None if wait is None or wait.is_over else wait

    @property
    def is_in_our_code(self) -> bool:
        """Whether the thread is starting, or is doing work of ours during which time must not move."""
        return not self.ident or self.is_asking or bool(self._real_time.get("depth"))

    def take_waker(self) -> Waker:
        """A waker for one wait. Afterwards, append it to ``spare_wakers``."""
        while self.spare_wakers:
            if (waker := self.spare_wakers.pop()).is_intact:
                return waker
            waker.close()
        return Waker()

    def check(self) -> None:
        """Raise the error with which the thread was woken."""
        error, self.error = self.error, None
        if error is not None:
            raise error

    def close(self) -> None:
        """Close the wakers."""
        # At the end of a block, two threads may do this at the same time.
        with suppress(IndexError):
            while True:
                self.spare_wakers.pop().close()
