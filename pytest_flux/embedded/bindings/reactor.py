"""Reactors and their watchers: flux-core's ``reactor.c`` and ``watcher*.c``, which use libev.

Callers see the same behaviour as with libev. ``flux_reactor_run(3)`` returns when no active watcher holds a
reference, and returns the number of active watchers. One iteration calls the prepare watchers, waits, then calls the
check watchers, the timers, and the descriptor watchers; prepare and check watchers are called in the reverse order of
their start. A handle watcher receives one message in each iteration, so that everything that one message triggers
happens before the next message. ``flux_reactor_stop(3)`` ends all nested runs of a reactor.

Every blocking call on a future makes a reactor, so making one must be cheap. Unlike a reactor of libev, a reactor
here opens no descriptors. It waits with poll(2), and does not even call poll(2) if messages have already arrived.

Signal watchers use the `signal` module of Python, so they can only be started in the main thread. Their handler
raises an exception to interrupt poll(2), because Python would otherwise continue to wait after the handler has
returned.
"""

from __future__ import annotations

import errno
import heapq
import itertools
from _thread import get_ident
from typing import Any

from pytest_flux.client import waiting
from pytest_flux.client.waiting import followed_time
from pytest_flux.embedded.bindings.constants import FLUX_POLLERR, FLUX_POLLIN, FLUX_POLLOUT
from pytest_flux.embedded.bindings.ffi import NULL, Argument, ctype, fail, ffi
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.wire import Wire
from pytest_flux.system.sockets import LONGEST_POLL
from pytest_flux.system.unpatched import os, select, signal

FLUX_REACTOR_NOWAIT, FLUX_REACTOR_ONCE = 1, 2

_order = itertools.count()

_STOPPED_TIMERS = 16
"""Stopped timers keep objects alive, so remove them when there are more than the active timers plus this number."""


class _Woken(BaseException):
    """Raised to interrupt the wait of a reactor when a signal arrives."""


class Reactor:
    """A ``flux_reactor_t``.

    ``active`` counts the active watchers that hold a reference, ``eager`` those that keep the reactor from waiting,
    and ``armed`` the timers. ``timers`` is a heap, which also contains stopped timers until they are cleaned up.
    """

    ctype = ctype("flux_reactor_t *")

    def __init__(self) -> None:
        self.active = 0
        self.prepares: dict[Watcher, None] = {}
        self.checks: dict[Watcher, None] = {}
        self.idles: dict[Watcher, None] = {}
        self.eager = 0
        self.timers: list[tuple[float, int, TimerWatcher]] = []
        self.armed = 0
        self.descriptors: dict[DescriptorWatcher, None] = {}
        self.handles: dict[HandleWatcher, None] = {}
        self.signals: list[SignalWatcher] = []
        self.waiting = False
        self._stopped = False
        self._failed = False

    def stop(self) -> None:
        """End all runs of this reactor."""
        self._stopped = True
        self._failed = False

    def stop_error(self) -> None:
        """End all runs of this reactor; they return -1."""
        self._stopped = True
        self._failed = True

    def run(self, flags: int = 0) -> int:
        """Call watchers until none is active or :meth:`stop` is called."""
        self._stopped = self._failed = False
        while True:
            if self.prepares:
                for watcher in list(reversed(self.prepares)):
                    if watcher in self.prepares:
                        watcher.fire(0)
                if self._stopped:
                    break
            self._iterate(flags)
            if self._stopped or not self.active or flags:
                break
        return -1 if self._failed else self.active

    def _iterate(self, flags: int) -> None:
        """Wait, then call the watchers that are due."""
        pending = False
        for handle_watcher in self.handles:
            if handle_watcher.wire.messages:
                pending = True
        ready: list[DescriptorWatcher] = []
        if not pending or self.descriptors or len(self.handles) > 1:
            idle = pending or self.eager or self.signals or not self.active or flags & FLUX_REACTOR_NOWAIT
            ready = self._wait(0 if idle else self._next_timeout())
        # A callback may stop other watchers: call only watchers that are still active.
        for watchers in (self.checks, self.handles):
            for watcher in [*reversed(watchers)]:
                if watcher in watchers:
                    watcher.fire(0)
        is_busy = bool(ready or self.signals)
        if self.timers:
            is_busy = self._fire_timers() or is_busy
        for descriptor in reversed(ready):
            if descriptor in self.descriptors:
                descriptor.fire(descriptor.ready)
        while self.signals:
            triggered = self.signals.pop(0)
            if triggered.is_active:
                triggered.fire(0)
        if self.idles and not is_busy:
            for idle_watcher in list(self.idles):
                if idle_watcher in self.idles:
                    idle_watcher.fire(0)

    def now(self) -> float:
        """The time to which the deadlines of timers refer."""
        return followed_time().monotonic()

    def add_timer(self, deadline: float, token: int, watcher: TimerWatcher) -> None:
        """Call a timer at ``deadline``. Stopping the timer changes its ``token``, which cancels the call."""
        if len(self.timers) > 2 * self.armed + _STOPPED_TIMERS:
            self.timers = [entry for entry in self.timers if entry[2].token == entry[1]]
            heapq.heapify(self.timers)
        heapq.heappush(self.timers, (deadline, token, watcher))

    def _next_timeout(self) -> float | None:
        """How long to wait, in milliseconds."""
        while self.timers and self.timers[0][2].token != self.timers[0][1]:
            heapq.heappop(self.timers)
        if not self.timers:
            return None
        # Round up, so that the timer is due after the wait.
        return min(max(self.timers[0][0] - self.now(), 0), LONGEST_POLL) * 1000 + 1

    def _wait(self, timeout: float | None) -> list[DescriptorWatcher]:
        poll = select.poll()
        watched: dict[int, list[DescriptorWatcher]] = {}
        for watcher in self.descriptors:
            watched.setdefault(watcher.descriptor, []).append(watcher)
        for descriptor, watchers in watched.items():
            poll.register(descriptor, _poll_flags(watchers))
        wires = {}
        for handle_watcher in self.handles:
            wire = handle_watcher.wire
            descriptor = wire.fileno()
            if descriptor >= 0:
                wires[descriptor] = wire
                poll.register(descriptor, select.POLLIN)
        try:
            self.waiting = True
            # Do not wait if a signal has arrived since the timeout was computed.
            events = waiting.wait_for_input(poll, 0 if self.signals else timeout, (*watched, *wires))
            self.waiting = False
        except _Woken:
            return []
        finally:
            self.waiting = False
        ready = []
        for descriptor, flags in events:
            if descriptor in wires:
                wires[descriptor].read()
            for watcher in watched.get(descriptor, ()):
                if flags & select.POLLNVAL:
                    # The descriptor was closed: stop watching it without a callback, as epoll(7) does.
                    del self.descriptors[watcher]
                    continue
                watcher.ready = _flux_flags(flags) & (watcher.events | FLUX_POLLERR)
                if watcher.ready:
                    ready.append(watcher)
        return ready

    def _fire_timers(self) -> bool:
        """Call the timers that are due. Returns whether there was one."""
        now = self.now()
        due: list[TimerWatcher] = []
        # expire() never sets the next deadline of a periodic timer into the past, so that a late timer is not due
        # twice in one iteration.
        while self.timers and self.timers[0][0] < now:
            deadline, token, watcher = heapq.heappop(self.timers)
            if watcher.token == token:
                due.append(watcher)
                watcher.expire(deadline, now)
        for watcher in due:
            # A callback may stop other timers: call only timers that are still due.
            if watcher.is_due:
                watcher.is_due = False
                watcher.fire(0)
        return bool(due)


def _poll_flags(watchers: list[DescriptorWatcher]) -> int:
    flags = 0
    for watcher in watchers:
        flags |= select.POLLIN if watcher.events & FLUX_POLLIN else 0
        flags |= select.POLLOUT if watcher.events & FLUX_POLLOUT else 0
    return flags


def _flux_flags(flags: int) -> int:
    """The events of a descriptor. Like libev, report a closed connection as both readable and writable."""
    if flags & (select.POLLHUP | select.POLLERR):
        return FLUX_POLLIN | FLUX_POLLOUT
    return (FLUX_POLLIN if flags & select.POLLIN else 0) | (FLUX_POLLOUT if flags & select.POLLOUT else 0)


class Watcher:
    """A ``flux_watcher_t``. ``weight`` is how many libev watchers flux-core needs for such a watcher."""

    ctype = ctype("flux_watcher_t *")
    weight = 1

    def __init__(self, reactor: Reactor, callback: Any, argument: Any) -> None:
        self.reactor = reactor
        self.is_active = False
        self.is_referenced = True
        self._callback = None if callback is NULL else callback
        self._argument = Argument(argument)

    def start(self) -> None:
        """Add the watcher to the reactor."""
        if not self.is_active:
            self.is_active = True
            self._add()
            if self.is_referenced:
                self.reactor.active += self.weight

    def stop(self) -> None:
        """Remove the watcher from the reactor."""
        if self.is_active:
            self.is_active = False
            self._remove()
            if self.is_referenced:
                self.reactor.active -= self.weight

    def reference(self, *, keep: bool) -> None:
        """Set whether the reactor keeps running because of this watcher."""
        if keep != self.is_referenced:
            self.is_referenced = keep
            if self.is_active:
                self.reactor.active += self.weight if keep else -self.weight

    def fire(self, revents: int) -> None:
        """Call the watcher's callback."""
        if self._callback is not None:
            argument = self._argument.get()
            if argument is not None:
                self._callback(self.reactor, self, revents, argument)

    def _add(self) -> None:
        raise NotImplementedError

    def _remove(self) -> None:
        raise NotImplementedError


class PrepareWatcher(Watcher):
    """Its callback is called before each wait."""

    def _add(self) -> None:
        self.reactor.prepares[self] = None

    def _remove(self) -> None:
        del self.reactor.prepares[self]


class CheckWatcher(Watcher):
    """Its callback is called after each wait."""

    def _add(self) -> None:
        self.reactor.checks[self] = None

    def _remove(self) -> None:
        del self.reactor.checks[self]


class IdleWatcher(Watcher):
    """Its callback is called in each iteration that calls no other watcher; the reactor does not wait."""

    def _add(self) -> None:
        self.reactor.idles[self] = None
        self.reactor.eager += 1

    def _remove(self) -> None:
        del self.reactor.idles[self]
        self.reactor.eager -= 1


class ReadyWatcher(Watcher):
    """Its callback is called in the next iteration. flux-core needs two watchers for this: idle and check."""

    weight = 2

    def _add(self) -> None:
        self.reactor.checks[self] = None
        self.reactor.eager += 1

    def _remove(self) -> None:
        del self.reactor.checks[self]
        self.reactor.eager -= 1


class TimerWatcher(Watcher):
    """A timer. ``token`` marks its valid entry in the reactor's heap; entries of earlier starts have other tokens."""

    def __init__(self, reactor: Reactor, after: float, repeat: float, callback: Any, argument: Any) -> None:
        super().__init__(reactor, callback, argument)
        self.after = after
        self.repeat = repeat
        self.token = -1
        self.is_due = False
        self._deadline: float | None = None
        self._remaining: float | None = None

    def _add(self) -> None:
        self.reactor.armed += 1
        delay = self.after if self._remaining is None else self._remaining
        self._remaining = None
        self._arm(followed_time().monotonic() + delay)

    def _remove(self) -> None:
        self.reactor.armed -= 1
        self.token = -1

    def _arm(self, deadline: float) -> None:
        self._deadline = deadline
        self.token = next(_order)
        self.reactor.add_timer(deadline, self.token, self)

    def expire(self, deadline: float, now: float) -> None:
        """Make the timer due. If the timer repeats, start its next interval at ``deadline``; otherwise, stop it."""
        if self.repeat > 0:
            self._arm(max(deadline + self.repeat, now))
        else:
            # If this timer is started again, libev fires it immediately. We wait for `after` again, because a
            # callback that restarts its own timer would otherwise keep a virtual clock from advancing.
            super().stop()
        self.is_due = True

    def stop(self) -> None:
        """Remove the timer, even if it is due. As in libev, the next start waits only for the remaining time."""
        if (self.is_active or self.is_due) and self._deadline is not None:
            self._remaining = max(self._deadline - followed_time().monotonic(), 0.0)
        self.is_due = False
        super().stop()

    def reset(self, after: float, repeat: float) -> None:
        """Set other times. As in libev, they apply from the next start; an active timer keeps its deadline."""
        self.after = after
        self.repeat = repeat
        self._deadline = self._remaining = None

    def again(self) -> None:
        """Restart the timer with its repeat interval; stop it if it has none."""
        self.stop()
        if self.repeat > 0:
            self.reset(self.repeat, self.repeat)
            self.start()


class DescriptorWatcher(Watcher):
    """Its callback is called when a descriptor is ready."""

    def __init__(self, reactor: Reactor, descriptor: int, events: int, callback: Any, argument: Any) -> None:
        super().__init__(reactor, callback, argument)
        self.descriptor = descriptor
        self.events = events
        self.ready = 0

    def start(self) -> None:
        """Add the watcher to the reactor. Raises OSError if the descriptor is not open; libev would abort."""
        os.fstat(self.descriptor)
        super().start()

    def _add(self) -> None:
        self.reactor.descriptors[self] = None

    def _remove(self) -> None:
        self.reactor.descriptors.pop(self, None)


class HandleWatcher(Watcher):
    """Its callback is called while a handle has messages.

    flux-core needs two watchers for this: prepare and check.
    """

    weight = 2

    def __init__(self, reactor: Reactor, handle: Any, wire: Wire, events: int, callback: Any, argument: Any) -> None:
        super().__init__(reactor, callback, argument)
        self.handle = handle
        self.wire = wire
        self.events = events | FLUX_POLLERR

    def fire(self, revents: int) -> None:
        """Call the watcher's callback, if the handle has a message or an error."""
        wire = self.wire
        wire.acknowledge()
        ready = FLUX_POLLOUT
        if wire.messages:
            ready |= FLUX_POLLIN
        elif wire.error:
            ready |= FLUX_POLLERR
        if ready & self.events:
            super().fire(ready & self.events)

    def _add(self) -> None:
        self.reactor.handles[self] = None

    def _remove(self) -> None:
        del self.reactor.handles[self]


class SignalWatcher(Watcher):
    """Its callback is called after a signal has arrived."""

    def __init__(self, reactor: Reactor, number: int, callback: Any, argument: Any) -> None:
        super().__init__(reactor, callback, argument)
        self.number = number

    def _add(self) -> None:
        watchers = _signals.get(self.number)
        if watchers is None:
            previous = signal.signal(self.number, _take_signal)
            watchers = _signals[self.number] = SignalWatchers(previous)
        watchers.append(self)

    def _remove(self) -> None:
        watchers = _signals[self.number]
        watchers.remove(self)
        if not watchers:
            if signal.getsignal(self.number) is _take_signal:
                signal.signal(self.number, watchers.previous)
            del _signals[self.number]


class SignalWatchers(list[SignalWatcher]):
    """The active watchers of one signal, which share a handler.

    When the last watcher stops, the signal gets its ``previous`` handler again.
    """

    def __init__(self, previous: Any) -> None:
        super().__init__()
        # None means that C code installed the previous handler. Python cannot restore it, so use the default.
        self.previous = signal.SIG_DFL if previous is None else previous


_signals: dict[int, SignalWatchers] = {}


def _take_signal(number: int, _: object) -> None:
    is_waiting = False
    for watcher in _signals.get(number, ()):
        reactor = watcher.reactor
        reactor.signals.append(watcher)
        is_waiting = is_waiting or reactor.waiting
        # Raise only once: the next signal may arrive while the exception is still on its way.
        reactor.waiting = False
    if is_waiting:
        raise _Woken


# -- reactors


@function("int -> flux_reactor_t *")
def flux_reactor_create(flags: int) -> Any:
    """Make a reactor: flux_reactor_create(3)."""
    return fail(errno.EINVAL, NULL) if flags else Reactor()


@function("flux_reactor_t * -> void")
def flux_reactor_destroy(r: Reactor) -> None:
    """Do nothing, because Python counts references: flux_reactor_create(3)."""


@function("flux_reactor_t * -> void")
def flux_reactor_incref(r: Reactor) -> None:
    """Do nothing, because Python counts references: flux_reactor_create(3)."""


@function("flux_reactor_t * -> void")
def flux_reactor_decref(r: Reactor) -> None:
    """Do nothing, because Python counts references: flux_reactor_create(3)."""


@function("flux_reactor_t *, int -> int")
def flux_reactor_run(r: Reactor, flags: int) -> int:
    """Run a reactor: flux_reactor_run(3)."""
    if flags & ~(FLUX_REACTOR_NOWAIT | FLUX_REACTOR_ONCE):
        return int(fail(errno.EINVAL))
    before = {watcher.wire: watcher.wire.reactor_thread for watcher in r.handles}
    for wire in before:
        wire.reactor_thread = get_ident()
    try:
        result = r.run(flags)
    finally:
        for wire, thread in before.items():
            wire.reactor_thread = thread
    # As in flux-core, clear errno even if an error has ended the run, such as a lost connection. If errno were set,
    # flux-python would raise an exception instead of returning -1.
    ffi.errno = 0
    return result


@function("flux_reactor_t * -> void")
def flux_reactor_stop(r: Reactor) -> None:
    """End a run: flux_reactor_stop(3)."""
    r.stop()


@function("flux_reactor_t * -> void")
def flux_reactor_stop_error(r: Reactor) -> None:
    """End a run with an error: flux_reactor_stop(3)."""
    r.stop_error()


@function("flux_reactor_t * -> double")
def flux_reactor_now(r: Reactor) -> float:
    """The current time: flux_reactor_now(3)."""
    return followed_time().time()


@function("flux_reactor_t * -> void")
def flux_reactor_now_update(r: Reactor) -> None:
    """Do nothing, because the time is never cached here: flux_reactor_now(3)."""


@function("-> double")
def flux_reactor_time() -> float:
    """The current time: flux_reactor_now(3)."""
    return followed_time().time()


# -- watchers


@function("flux_watcher_t * -> void")
def flux_watcher_start(w: Any) -> None:
    """Start a watcher: flux_watcher_start(3)."""
    if w is not NULL:
        w.start()


@function("flux_watcher_t * -> void")
def flux_watcher_stop(w: Any) -> None:
    """Stop a watcher: flux_watcher_start(3)."""
    if w is not NULL:
        w.stop()


@function("flux_watcher_t * -> void")
def flux_watcher_ref(w: Any) -> None:
    """Let a watcher keep the reactor running: flux_watcher_ref(3)."""
    if w is not NULL:
        w.reference(keep=True)


@function("flux_watcher_t * -> void")
def flux_watcher_unref(w: Any) -> None:
    """Let the reactor end although a watcher is active: flux_watcher_ref(3)."""
    if w is not NULL:
        w.reference(keep=False)


@function("flux_watcher_t * -> bool")
def flux_watcher_is_active(w: Watcher) -> bool:
    """Whether a watcher is started: flux_watcher_start(3)."""
    return w.is_active


@function("flux_watcher_t * -> bool")
def flux_watcher_is_referenced(w: Watcher) -> bool:
    """Whether a watcher keeps the reactor running: flux_watcher_ref(3)."""
    return w.is_referenced


@function("flux_watcher_t *, int -> void")
def flux_watcher_set_priority(w: Watcher, priority: int) -> None:
    """Do nothing, because all watchers of one kind have the same priority here: flux_watcher_set_priority(3)."""


@function("flux_watcher_t * -> double")
def flux_watcher_next_wakeup(w: Watcher) -> float:
    """Return the time at which a timer expires next: flux_periodic_watcher_create(3)."""
    for deadline, token, watcher in w.reactor.timers:
        if watcher is w and token == watcher.token:
            return followed_time().time() + deadline - followed_time().monotonic()
    return float(fail(errno.EINVAL))


@function("flux_watcher_t * -> void")
def flux_watcher_destroy(w: Any) -> None:
    """Stop and remove a watcher: flux_watcher_start(3)."""
    if w is not NULL:
        w.stop()


@function("flux_reactor_t *, flux_t *, int, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_handle_watcher_create(r: Reactor, h: Any, events: int, cb: Any, arg: Any) -> Watcher:
    """Watch a handle: flux_handle_watcher_create(3)."""
    return HandleWatcher(r, h, h.wire, events, cb, arg)


@function("flux_watcher_t * -> flux_t *")
def flux_handle_watcher_get_flux(w: Any) -> Any:
    """The handle of a watcher: flux_handle_watcher_create(3)."""
    return w.handle if isinstance(w, HandleWatcher) else fail(errno.EINVAL, NULL)


@function("flux_reactor_t *, int, int, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_fd_watcher_create(r: Reactor, fd: int, events: int, cb: Any, arg: Any) -> Watcher:
    """Watch a descriptor: flux_fd_watcher_create(3)."""
    return DescriptorWatcher(r, fd, events, cb, arg)


@function("flux_watcher_t * -> int")
def flux_fd_watcher_get_fd(w: Any) -> int:
    """The descriptor of a watcher: flux_fd_watcher_create(3)."""
    return w.descriptor if isinstance(w, DescriptorWatcher) else int(fail(errno.EINVAL))


@function("flux_reactor_t *, double, double, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_timer_watcher_create(r: Reactor, after: float, repeat: float, cb: Any, arg: Any) -> Any:
    """Make a timer: flux_timer_watcher_create(3)."""
    if after < 0 or repeat < 0:
        return fail(errno.EINVAL, NULL)
    return TimerWatcher(r, after, repeat, cb, arg)


@function("flux_watcher_t *, double, double -> void")
def flux_timer_watcher_reset(w: TimerWatcher, after: float, repeat: float) -> None:
    """Set the times of a timer: flux_timer_watcher_create(3)."""
    w.reset(after, repeat)


@function("flux_watcher_t * -> void")
def flux_timer_watcher_again(w: TimerWatcher) -> None:
    """Restart a timer with its repeat interval: flux_timer_watcher_create(3)."""
    w.again()


@function("flux_reactor_t *, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_prepare_watcher_create(r: Reactor, cb: Any, arg: Any) -> Watcher:
    """Make a watcher that is called before each wait: flux_idle_watcher_create(3)."""
    return PrepareWatcher(r, cb, arg)


@function("flux_reactor_t *, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_check_watcher_create(r: Reactor, cb: Any, arg: Any) -> Watcher:
    """Make a watcher that is called after each wait: flux_idle_watcher_create(3)."""
    return CheckWatcher(r, cb, arg)


@function("flux_reactor_t *, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_idle_watcher_create(r: Reactor, cb: Any, arg: Any) -> Watcher:
    """Make a watcher that keeps the reactor from waiting: flux_idle_watcher_create(3)."""
    return IdleWatcher(r, cb, arg)


@function("flux_reactor_t *, int, flux_watcher_f *, void * -> flux_watcher_t *")
def flux_signal_watcher_create(r: Reactor, signum: int, cb: Any, arg: Any) -> Watcher:
    """Watch a signal: flux_signal_watcher_create(3)."""
    return SignalWatcher(r, signum, cb, arg)


@function("flux_watcher_t * -> int")
def flux_signal_watcher_get_signum(w: Any) -> int:
    """The signal of a watcher: flux_signal_watcher_create(3)."""
    return w.number if isinstance(w, SignalWatcher) else int(fail(errno.EINVAL))
