"""Replacements for the module `signal` in a process that has joined the clock.

Tools enforce timeouts with ``alarm`` and ``setitimer``, which would never expire if the clock jumped past a real
timer. In the test itself they stay real, because there they guard against hangs.

Handlers are wrapped so that the member learns when it may be being killed (see ``Member.note_signal``).
"""

from __future__ import annotations

import math
import operator
import sys
import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.current import Builtin, active_follower, before_effect, caller, current
from pytest_flux.clock.following.member import Member
from pytest_flux.clock.following.packages import is_real
from pytest_flux.clock.patching.thread_patches import Thread
from pytest_flux.clock.patching.time_patches import rebind
from pytest_flux.environment import following
from pytest_flux.system import optional_features
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.clock.following.follower import Follower
    from pytest_flux.clock.patching.replacements import Place, Places

_REAL_TIMER = 0  # signal.ITIMER_REAL


class _Alarm(Thread):
    """Calls ``ring`` after ``seconds``, and then after each ``interval`` unless that is 0."""

    def __init__(self, follower: Follower, ring: Callable[[], None], seconds: float, interval: float) -> None:
        super().__init__(name="alarm", daemon=True)
        self.canceled = threading.Event()
        self._pid = os.getpid()
        self._follower, self._ring, self._interval = follower, ring, interval
        self._due = follower.after(seconds)

    @property
    def setting(self) -> tuple[float, float]:
        """As ``signal.getitimer()``. A forked process does not inherit the alarm."""
        if self.canceled.is_set() or self._pid != os.getpid():
            return 0.0, 0.0
        return max(self._due - self._follower.now, 1) / 1e6, self._interval

    def run(self) -> None:
        seconds = self.setting[0]
        while not self.canceled.wait(seconds):
            seconds = self._interval
            self._due = self._follower.after(self._interval)
            if not self._interval:
                self.canceled.set()
            before_effect()
            self._ring()


alarms: list[_Alarm] = []
"""The alarm of this process, if it has one."""


def hand_over_alarm(directory: str) -> bool:
    """Let the instance keep our alarm, because this process is about to execute a program. False if there is none."""
    seconds = alarms[0].setting[0] if alarms else 0.0
    if seconds:
        following.set_alarm(directory, seconds)
    return bool(seconds)


def use_alarms_of_instance(directory: str) -> None:
    """Let the instance keep the alarm that a ``preexec_fn`` of subprocess may set."""

    def set_alarm(seconds: int) -> int:
        following.set_alarm(directory, seconds)
        return 0

    rebind({id(sys.modules["signal"].alarm): set_alarm})


def _alarm_places(signal: Any) -> Iterator[Place]:  # noqa: ANN401
    alarm, setitimer, getitimer = signal.alarm, signal.setitimer, signal.getitimer

    def ring() -> None:
        signal.pthread_kill(threading.main_thread().ident, signal.SIGALRM)

    def get_timer(which: int, /) -> Any:  # noqa: ANN401
        return alarms[0].setting if which == _REAL_TIMER and alarms else getitimer(which)

    def set_timer(which: int, seconds: float, interval: float = 0.0, /, module: str = "") -> Any:  # noqa: ANN401
        if which != _REAL_TIMER or seconds < 0 or interval < 0:
            return setitimer(which, seconds, interval)
        before, followed = get_timer(which), current()
        while alarms:
            alarms.pop().canceled.set()
        if followed is None or is_real(module or caller(2)) or not seconds:
            setitimer(which, seconds, interval)
        else:
            alarm(0)
            alarms.append(_Alarm(followed[0], ring, seconds, interval))
            alarms[0].start()
        return before

    def set_alarm(seconds: int, /) -> int:
        return math.ceil(float(set_timer(_REAL_TIMER, operator.index(seconds), module=caller(2))[0]))

    yield signal, "alarm", Builtin(alarm, set_alarm)
    yield signal, "setitimer", Builtin(setitimer, set_timer)
    yield signal, "getitimer", Builtin(getitimer, get_timer)


def _signal_wait_places(signal: Any) -> Iterator[Place]:  # noqa: ANN401
    """``sigtimedwait`` waits without a timeout, and an alarm ends the wait with a signal for this thread alone."""
    if not optional_features.has_timed_signal_waits():
        return
    original, expired = signal.sigtimedwait, signal.SIGRTMAX

    def wait_followed(signals: Any, timeout: Any, /) -> Any:  # noqa: ANN401
        followed, signals = current(), set(signals)
        is_wait = isinstance(timeout, (int, float)) and 0 < timeout < math.inf
        if followed is None or not is_wait or expired in signals or is_real(caller(2)):
            return original(signals, timeout)
        ident, lock, waiters = threading.get_ident(), threading.Lock(), 1

        def ring() -> None:
            with lock:
                if waiters:
                    signal.pthread_kill(ident, expired)

        alarm = _Alarm(followed[0], ring, timeout, 0.0)
        was_blocked = expired in signal.pthread_sigmask(signal.SIG_BLOCK, [expired])
        try:
            alarm.start()
            found = signal.sigwaitinfo({*signals, expired})
        finally:
            with lock:
                waiters = 0
            alarm.canceled.set()
            # The alarm may have rung just after another signal.
            original([expired], 0)
            if not was_blocked:
                signal.pthread_sigmask(signal.SIG_UNBLOCK, [expired])
        return original(signals, 0) if found.si_signo == expired else found

    yield signal, "sigtimedwait", Builtin(original, wait_followed)


def _signal_places(signal: Any) -> Iterator[Place]:  # noqa: ANN401
    yield from _alarm_places(signal)
    yield from _signal_wait_places(signal)


class _Handler:
    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function

    def __call__(self, *arguments: object) -> object:
        if isinstance(follower := active_follower(), Member):
            follower.note_signal()
        return self.function(*arguments)


def _unwrap(handler: object) -> object:
    return handler.function if isinstance(handler, _Handler) else handler


def _handler_places(signal: Any) -> Iterator[Place]:  # noqa: ANN401
    """This is the C module, which `signal` calls."""
    install, find = signal.signal, signal.getsignal
    fatal = (signal.SIGTERM, signal.SIGALRM, signal.SIGHUP)

    def install_wrapped(number: int, handler: object, /) -> object:
        return _unwrap(install(number, _Handler(handler) if number in fatal and callable(handler) else handler))

    yield signal, "signal", Builtin(install, install_wrapped)
    yield signal, "getsignal", Builtin(find, lambda number: _unwrap(find(number)))


SIGNAL_PLACES: Places = {"signal": _signal_places, "_signal": _handler_places}
