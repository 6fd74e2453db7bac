"""The processes that sleep on the instance's clock."""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.clock import thresholds
from pytest_flux.embedded.broker.clock.turns import Turn, Turns
from pytest_flux.reactor.virtual_clock import MICROSECONDS
from pytest_flux.system.process_table import ancestors_of, start_time

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.listener import Channel
    from pytest_flux.embedded.broker.clock.polling import Pause, Polling
    from pytest_flux.reactor.clock import Clock, Timer
    from pytest_flux.reactor.reactor import Reactor


class _Sleep(NamedTuple):
    pid: int
    job: str
    timers: dict[str, Timer]
    is_reaction: bool


class _Work:
    """The virtual timer of a stand-in, which pauses while the process is suspended or reacts to a signal."""

    def __init__(self, clock: Clock, seconds: float, timers: dict[str, Timer], expire: Callable[[], None]) -> None:
        self._clock = clock
        self._timers = timers
        self._expire = expire
        self._left = seconds
        self._since: float | None = clock.monotonic()
        self._reasons: dict[str, bool] = {}

    def set_paused(self, reason: str, *, is_paused: bool) -> None:
        self._reasons[reason] = is_paused
        is_paused = any(self._reasons.values())
        now = self._clock.monotonic()
        if is_paused and self._since is not None:
            self._left, self._since = max(self._left - (now - self._since), 0.0), None
            self._timers.pop("virtual").cancel()
        elif not is_paused and self._since is None:
            self._since = now
            self._timers["virtual"] = self._clock.call_later(self._left, self._expire)


class Sleepers:
    """The sleeping processes and their timers.

    ``is_stuck`` gets the turn and the number of a sleep, and tells whether the clock will not reach its end.
    ``on_waking`` gets the id of a process that is about to wake, and its limit if it is the command ``timeout``.
    """

    def __init__(
        self,
        reactor: Reactor,
        polling: Polling,
        is_stuck: Callable[[Turn, int], bool],
        on_waking: Callable[[int, float | None], None],
    ) -> None:
        self._on_waking = on_waking
        self._reactor = reactor
        self._polling = polling
        self._is_stuck = is_stuck
        self._sleeps: dict[Channel, _Sleep] = {}
        # For each process that is watched: its id, and those of its ancestors.
        self._watched: dict[Channel, tuple[int, set[int]]] = {}
        self._work: dict[Channel, _Work] = {}
        self._overdue: dict[Channel, Callable[[], None]] = {}
        self._alarms: dict[int, Timer] = {}
        self.due = Turns()
        """The processes whose time has passed."""
        # The number of sleeps so far.
        self.count = 0
        self.job_woken_at = 0
        """When a sleep in a job last expired, in microseconds since the start of the clock."""

    @property
    def pids(self) -> list[int]:
        """The ids of the sleeping processes."""
        return [sleep.pid for sleep in self._sleeps.values()]

    @property
    def are_watched(self) -> bool:
        """Whether the clock must wait for the descendants of a sleeping process."""
        return bool(self._watched)

    def watched_outside(self, roots: Collection[int]) -> list[int]:
        """The ids of the watched processes that do not descend from ``roots`` or from each other."""
        watched = {pid for pid, _ in self._watched.values()}
        covered = {*roots, *watched}
        return [pid for pid, ancestors in self._watched.values() if pid not in roots and not ancestors & covered]

    @property
    def has_deadline(self) -> bool:
        """Whether any process sleeps for a finite time."""
        return bool(self._work) or any(sleep.timers for sleep in self._sleeps.values())

    @property
    def job_deadlines(self) -> list[float]:
        """When the sleeps in jobs expire, in microseconds since the start of the clock."""
        return [
            each.timers["virtual"].when for each in self._sleeps.values() if each.job and "virtual" in each.timers
        ]

    @property
    def real_ends(self) -> dict[int, float]:
        """The real times at which processes wake even if the clock is never advanced."""
        sleeps = [each for each in self._sleeps.values() if "real" in each.timers and not each.is_reaction]
        return {each.pid: each.timers["real"].when for each in sleeps}

    def set_alarm(self, pid: int, seconds: float) -> None:
        """Replace the alarm of a process, as alarm(2) does."""
        started = start_time(pid)

        def ring() -> None:
            with contextlib.suppress(OSError):
                if started is not None and start_time(pid) == started:
                    os.kill(pid, signal.SIGALRM)

        def expire() -> None:
            del self._alarms[pid]
            self.due.add(ring, Turn(pid, is_limit=True))

        if pid in self._alarms:
            self._alarms.pop(pid).cancel()
        if seconds > 0:
            self._alarms[pid] = self._reactor.clock.call_later(seconds, expire)

    def pause_suspended(self, is_suspended: Callable[[int], bool]) -> None:
        """Called after each look at the processes. A solver makes no progress while it is suspended."""
        for channel, work in self._work.items():
            work.set_paused("suspended", is_paused=is_suspended(self._sleeps[channel].pid))

    def _pause_for_reaction(self, channel: Channel, message: dict[str, Any]) -> None:
        if channel in self._work:
            self._work[channel].set_paused("reacting", is_paused=bool(message["paused"]))

    def check_overdue(self) -> None:
        """Check now whether the sleeps whose length has passed in real time must end."""
        for check in list(self._overdue.values()):
            check()

    def add(self, channel: Channel, turn: Turn, seconds: float | None, *, or_real: bool) -> None:
        """Answer on ``channel`` after ``seconds``; never if that is None.

        With ``or_real``, the sleep also ends after that much real time if the clock is stuck. So a job that runs
        ``sleep 0.1`` finishes even if the test never advances the clock, and so does the signal handler of a job that
        is being killed.

        The command of a ``timeout`` may work although it belongs to no job, so that process is watched, also after
        the answer, until it closes the channel.
        """
        pid = turn.pid
        timers: dict[str, Timer] = {}
        pause: Pause | None = None
        self.count += 1
        number = self.count

        def forget() -> None:
            self._sleeps.pop(channel, None)
            self._work.pop(channel, None)
            self._overdue.pop(channel, None)
            self.due.discard(take_turn)
            for timer in timers.values():
                timer.cancel()
            if pause is not None:
                pause.cancel()

        def wake() -> None:
            forget()
            channel.send(True)

        def take_turn() -> None:
            self._on_waking(pid, seconds if turn.is_limit else None)
            wake()

        def expire() -> None:
            self._work.pop(channel, None)
            if turn.job:
                self.job_woken_at = round(self._reactor.clock.monotonic() * MICROSECONDS)
            if pause is None:
                self._polling.note_event()
            if or_real:
                self._overdue.pop(channel, None)
                timers.pop("real").cancel()
            self.due.add(take_turn, turn)

        def overdue() -> None:
            if self._is_stuck(turn, number):
                wake()
            else:
                self._overdue[channel] = overdue
                timers["real"].cancel()
                timers["real"] = self._reactor.call_later(thresholds.OVERDUE_POLL, overdue)

        if seconds is not None:
            if or_real and not turn.is_stand_in and not turn.is_limit:
                pause = self._polling.pause(pid, seconds, expire)
                timers["virtual"] = pause.timer
            else:
                timers["virtual"] = self._reactor.clock.call_later(seconds, expire)
            if turn.is_stand_in:
                self._work[channel] = _Work(self._reactor.clock, seconds, timers, expire)
                channel.on_message = partial(self._pause_for_reaction, channel)
            if or_real:
                timers["real"] = self._reactor.call_later(seconds, overdue)
            elif not seconds:
                timers["real"] = self._reactor.call_later(thresholds.INSTANT_TASK_DELAY, wake)
        self._sleeps[channel] = _Sleep(pid, turn.job, timers, turn.is_reaction)
        if turn.is_limit:
            self._watched[channel] = pid, ancestors_of(pid)

        def close() -> None:
            forget()
            self._watched.pop(channel, None)

        channel.on_close = close
