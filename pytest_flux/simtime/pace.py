"""How fast virtual time passes while something is not waiting on the instance's clock.

Time may only jump when everything is resting (``simtime/activity.py``). Otherwise it has two speeds. At first it
*stands still*, so that starting a process or submitting a job takes no time, and two runs have the same event logs.
If it stood still for ever, a loop that spins until a deadline, or a task that never stops computing, would hang the
test. So after a limit it *flows* at the speed of real time, until everything is resting again.
"""

from __future__ import annotations

import math

from pytest_flux.simtime import real_sleep
from pytest_flux.simtime.activity import WAITING, Activity, describe_wait
from pytest_flux.system import following, process_table
from pytest_flux.system.unpatched import os, time

_WAITING_LIMIT = 0.1
"""Real seconds for which time stands still during a wait that we cannot see."""

_CPU_LIMIT = 2.0
"""CPU seconds for which time stands still while a process computes. This limit does not depend on the load."""

_WORKING_LIMIT = 20.0
"""Real seconds for which time stands still during any other work, such as an endless series of short processes."""

_EARLY = 0.2
"""Real seconds within which most commands finish."""

NETWORK_PATIENCE = 0.1
"""Real seconds after which a thread that reads from the network counts as idle. A server that we do not watch, such
as the database of a fixture, gets this long to answer."""

NOTICE_AFTER = 10.0
"""Seconds of real pace after which we tell the user why time does not jump."""

SHORTEST_PAUSE, LONGEST_PAUSE = 0.001, 0.02


class Pace:
    """Decides how far time may move, given a series of looks that found something working or waiting."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start again, because everything was resting or time has jumped."""
        self.is_flowing = False
        self.duration = 0.0
        """Real seconds since the first look."""
        self.deadlines = 0
        """How many deadlines have passed while time was flowing."""
        self._last_look: float | None = None
        self._was_waiting = False
        self._waited = self.idle = 0.0
        self._credit = 0.0
        # A process that moves time by itself is never seen blocked, so count its CPU time from the last jump.
        self._cpu_before = math.inf

    def note(self, activity: Activity) -> None:
        """Record the result of a look."""
        now = time.monotonic()
        elapsed = 0.0 if self._last_look is None else now - self._last_look
        self._last_look = now
        self.duration += elapsed
        is_waiting = activity.state == WAITING
        if self.is_flowing:
            self._credit += elapsed
            self.idle += elapsed if is_waiting else 0.0
        else:
            # A look can take long because brokers are at work, for example starting tasks. That is not waiting.
            self._waited += min(elapsed, 2 * LONGEST_PAUSE) if is_waiting and self._was_waiting else 0.0
            self._cpu_before = min(self._cpu_before, activity.cpu) if activity.cpu > 0 else self._cpu_before
            cpu = activity.cpu - self._cpu_before
            if self._waited > _WAITING_LIMIT or cpu > _CPU_LIMIT or self.duration > _WORKING_LIMIT:
                self.is_flowing, self._credit = True, self._waited
        self._was_waiting = is_waiting

    def is_hopeless(self, activity: Activity, timeout: float, ahead: float) -> bool:
        """Whether something idle has held time for ``timeout`` seconds, and more than that is still ``ahead``."""
        if activity.state != WAITING or self.idle < timeout or not self.duration < ahead < math.inf:
            return False
        left = real_sleep.seconds_left(activity.pid) if activity.pid else None
        # A process that has slept all this time, and will wake soon, may well be about to finish.
        return left is None or not 1.0 < left < timeout or self.idle > 2 * timeout

    def skip(self) -> None:
        """Do not count the real time until the next look."""
        self._last_look = None

    def take(self, most: float) -> float:
        """Return the seconds by which time may move now, up to ``most``."""
        seconds = max(min(self._credit, most), 0.0)
        self._credit -= seconds
        return seconds

    @property
    def is_early(self) -> bool:
        """Whether the work has only just begun, so that no limit is near."""
        return self.duration < _EARLY and not self.is_flowing

    @property
    def pause(self) -> float:
        """Real seconds until the next look. Most processes block soon after their start, so the first are short."""
        return min(SHORTEST_PAUSE + self.duration / 50, LONGEST_PAUSE)


def name_process(pid: int) -> str:
    """The id and the command of a process, which may be unknown or gone."""
    name = _command_of(pid) if pid else ""
    return f"process {pid} ({name})" if name else "a thread or process"


def describe(activity: Activity) -> str:
    """Say what keeps time from jumping."""
    subject = name_process(activity.pid)
    if activity.state != WAITING:
        return f"{subject} is computing"
    return f"{subject} is waiting for {describe_wait(activity.pid, activity.thread or activity.pid)}"


def suggest_remedy(activity: Activity, *, has_members: bool, has_ended: bool = False) -> str:
    """Say what to do about the idle process or thread that keeps time from jumping."""
    if not activity.pid:
        return "start the thread before the block, or give it a wait that follows the clock (see docs/clock.rst)"
    if has_ended:
        return (
            "the instance has ended, so `sleep`, stand-ins and new processes wait in real time; "
            "let the tool exit when it loses the instance, or stop it"
        )
    # Only members tell us which of their threads is waiting.
    if activity.thread:
        return (
            "give it a wait that follows the clock (see docs/clock.rst), or move time regardless with clock.advance()"
        )
    if not has_members and os.fsencode(f"{following.VARIABLE}=") in process_table.environment_of(activity.pid):
        return "it has outlived its follow(processes=True) block, so wait for it inside that block"
    arguments = _arguments_of(activity.pid)
    is_python = "python" in os.path.basename(arguments[0])
    if arguments[1:2] == ["-IS"] and b"PYTEST_FLUX_CLOCK=" not in process_table.environment_of(activity.pid):
        return "it cannot find the clock, so keep PYTEST_FLUX_CLOCK in its environment"
    if is_python and not has_members:
        return "start it and wait for it inside one `with clock.follow(processes=True)` block"
    if is_python:
        return (
            "it has not joined the clock, so start it and its job inside this block, with CPython 3.10 or later, "
            "without -S, and with the environment that it inherits"
        )
    return (
        "replace it with a stand-in, start it outside the instance before following the clock, "
        "or move time regardless with clock.advance()"
    )


def _arguments_of(pid: int) -> list[str]:
    arguments = os.fsdecode(process_table.read_file(pid, "cmdline")).rstrip("\0").split("\0")
    # Brokers, shells and stand-ins that our fork server has started still have its arguments.
    is_forked = any('sys.modules["pytest_flux"]' in argument for argument in arguments[2:3])
    return arguments if arguments[0] and not is_forked else [process_table.name_of(pid)]


def _command_of(pid: int) -> str:
    words = [os.path.basename(word) if word.startswith("/") else word for word in _arguments_of(pid)]
    command = " ".join(" ".join(words).split())
    return command if len(command) <= 60 else f"{command[:57]}..."
