"""Ending a job: escalating signals, the warning before the time limit, and the consequences of one task's end."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.exec.options import DEBUG, ERROR, NOTICE, exit_timeout, signal_options, verbosity
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import format_duration, parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.protocol.json_value import unpack
from pytest_flux.protocol.wait_status import exit_code, signal_text
from pytest_flux.reactor.clock import Timer
from pytest_flux.reactor.reactor import Reactor

_SLOW_AFTER = 0.25
"""After this share of the kill timeout, a virtual clock assumes that the job is waiting for another job's sleep."""

_SHELL_AFTER = 5
"""The shell itself is killed after this many kill timeouts (flux-core's job-exec)."""

_LONGEST = 300.0
"""The time between two attempts to kill a shell doubles, up to this many seconds."""

_WARNING = "signal"
"""The shell option that logs and errors name as the source of the warning."""


class KillConfig(NamedTuple):
    """The settings for killing jobs and waiting for shells, from the ``[exec]`` table (flux-config-exec(5))."""

    timeout: float = 5.0
    term_signal: int = signal.SIGTERM
    kill_signal: int = signal.SIGKILL
    max_count: int = 8
    max_timeout: float = -1.0
    barrier: float = 1800.0
    """Seconds between the first shell that is ready to start its tasks and the last one; 0 means no limit."""
    shell_exit: float = 30.0
    """Seconds between the end of all tasks and the end of all shells; 0 means no limit."""

    @property
    def effective_max_timeout(self) -> float:
        """Seconds from the first signal until the job ends, even if some of its shells remain."""
        if self.max_timeout > 0:
            return self.max_timeout
        total, step = self.timeout * _SHELL_AFTER, self.timeout
        for _ in range(self.max_count - 1):
            total += step
            step = min(step * 2, _LONGEST)
        return total


def kill_config(config: Mapping[str, Any]) -> KillConfig:
    """Read the ``[exec]`` table. Invalid values are replaced by the defaults."""
    table = config.get("exec")
    if not isinstance(table, dict):
        return KillConfig()
    chosen = KillConfig()
    count = str(table.get("max-kill-count", ""))
    waits_forever = table.get("shell-exit-timeout") == "none"
    return KillConfig(
        timeout=_seconds(table, "kill-timeout", chosen.timeout),
        term_signal=find_signal(table.get("term-signal")) or chosen.term_signal,
        kill_signal=find_signal(table.get("kill-signal")) or chosen.kill_signal,
        max_count=int(count) if count.isdigit() and int(count) else chosen.max_count,
        max_timeout=_seconds(table, "max-kill-timeout", chosen.max_timeout),
        barrier=_seconds(table, "barrier-timeout", chosen.barrier),
        shell_exit=0.0 if waits_forever else _seconds(table, "shell-exit-timeout", chosen.shell_exit),
    )


def _seconds(table: Mapping[str, Any], name: str, default: float) -> float:
    try:
        return parse_duration(str(table[name]))
    except KeyError, ProtocolError:
        return default


def find_signal(name: object) -> int | None:
    """The number of a signal, whose name may begin with SIG; None if there is no such signal."""
    known = getattr(signal, str(name).upper(), None) or getattr(signal, f"SIG{str(name).upper()}", None)
    return int(known) if isinstance(known, signal.Signals) else None


def is_time_limit(kind: str, expiration: float, now: float) -> bool:
    """Whether a fatal exception was raised by the job's time limit, not by a user who chose the type "timeout".

    ``expiration`` is the time at which the job's limit ends; 0 if there is none.
    """
    # Allow a difference of a second, because the clock may be slightly behind the timer.
    return kind == "timeout" and 0 < expiration < now + 1


def time_limit_signal(jobspec: dict[str, Any]) -> int:
    """The signal that a job gets at its time limit. Raises ProtocolError, in flux-core's words."""
    if not site_environ.has(changes.TIME_LIMIT_SIGNAL):
        return signal.SIGALRM.value
    system = system_attributes(jobspec)
    try:
        unpack(system, {"exec": dict}, strict=False)
        unpack(system.get("exec", {}), {"timelimit_signal": int}, strict=False)
    except ProtocolError as error:
        raise ProtocolError(f"error parsing system.exec: {error}") from None
    signum: int = system.get("exec", {}).get("timelimit_signal", signal.SIGALRM.value)
    if not 0 < signum < signal.NSIG:
        raise ProtocolError(f"invalid system.exec.timelimit_signal={signum}")
    return signum


class KillLadder:
    """Ends a job with escalating signals: first to its tasks, again and again, then to its shells.

    ``kill`` signals all tasks, ``kill_shells`` all shells. If some shells still remain at the limit for time or
    signals, ``give_up`` is called with the name of this limit. As in flux-core's job-exec.c, the job then ends
    without these shells, and their nodes are drained.
    """

    def __init__(
        self,
        reactor: Reactor,
        config: KillConfig,
        kill: Callable[[int], None],
        kill_shells: Callable[[int], None],
        give_up: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._config = config
        self._kill = kill
        self._kill_shells = kill_shells
        self._give_up = give_up
        self._timers: dict[str, Timer] = {}
        self.timeout = config.timeout
        self.count = 0
        self.shell_count = 0
        self.is_slow = False

    def start(self, signum: int) -> None:
        """Send a signal to the tasks. The first call also schedules the escalating signals."""
        if not self._timers:
            config = self._config
            self._later("slow", config.timeout * _SLOW_AFTER, self._note_slow)
            self._later("tasks", config.timeout, self._kill_again)
            self._later("shells", config.timeout * _SHELL_AFTER, self._kill_shells_again)
            if config.max_timeout > 0:
                self._later("end", config.max_timeout, lambda: self._give_up("max-kill-timeout"))
        self._kill(signum)

    def _note_slow(self) -> None:
        self.is_slow = True

    def _later(self, step: str, delay: float, function: Callable[[], None]) -> None:
        self._timers[step] = self._reactor.call_later(delay, function)

    def _kill_again(self) -> None:
        self._later("tasks", self._config.timeout, self._kill_again)
        self.count += 1
        self._kill(self._config.kill_signal)

    def _kill_shells_again(self) -> None:
        self._timers["tasks"].cancel()
        self.timeout = min(self.timeout * 2, _LONGEST)
        self._later("shells", self.timeout, self._kill_shells_again)
        self.shell_count += 1
        self._kill_shells(self._config.kill_signal)
        if self._timers and "end" not in self._timers and self.shell_count >= self._config.max_count:
            self._give_up("max kill count")

    def stop(self) -> None:
        """Cancel the remaining signals, because the job has ended."""
        for timer in self._timers.values():
            timer.cancel()
        self._timers = {}


class LimitWarning:
    """The signal before a job's time limit: the shell option ``signal`` (``flux run --signal``).

    Raises ShellFailure if the option is invalid.
    """

    def __init__(
        self,
        reactor: Reactor,
        shell_options: dict[str, Any],
        log: Callable[[int, str, str], None],
        kill: Callable[[int], None],
    ) -> None:
        self._verbose = verbosity(shell_options) > 0
        self._reactor = reactor
        self._wanted = signal_options(shell_options)
        self._log = log
        self._kill = kill
        self._timer: Timer | None = None

    def arm(self, expiration: float) -> None:
        """Schedule the signal for a time limit, in seconds since the epoch; 0 means no limit."""
        self.cancel()
        wanted = self._wanted
        if wanted is None:
            return
        name = _signal_name(wanted.signum)
        if not expiration:
            self._log(NOTICE, f"job has no expiration, {name} will not be sent", _WARNING)
            return

        def warn() -> None:
            text = f"job will expire in {wanted.timeleft:.1f}s, sending {name} to job"
            self._log(NOTICE, text, _WARNING)
            if wanted.signum in signal.valid_signals():
                self._kill(wanted.signum)
            else:
                self._log(ERROR, "flux_job_kill", _WARNING)

        delay = max(0.0, expiration - wanted.timeleft - self._reactor.clock.time())
        if self._verbose:
            self._log(DEBUG, f"Will send {name} to job in {delay:.2f}s", _WARNING)
        self._timer = self._reactor.clock.call_later(delay, warn)

    def cancel(self) -> None:
        """Cancel the signal."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _signal_name(signum: int) -> str:
    try:
        return signal.Signals(signum).name
    except ValueError:
        # flux-core prints "(null)" for real-time signals.
        return "(null)"


Doomed = Callable[[str, int, "int | None"], None]
"""Called with the reason, the exit code, and the wait status of the failed task if there is one."""


class ExitPolicy:
    """Ends a job after its first task has ended: the shell options ``exit-on-error`` and ``exit-timeout``.

    Raises ShellFailure if an option is invalid.
    """

    def __init__(self, reactor: Reactor, shell_options: dict[str, Any], doomed: Doomed) -> None:
        self._reactor = reactor
        self._timeout = exit_timeout(shell_options)
        # flux-core ignores the value, even 0 (shell/doom.c).
        self._on_error = "exit-on-error" in shell_options
        self._doomed = doomed
        self._timer: Timer | None = None
        self._status: int | None = None
        self._reason: tuple[str, int, int | None] = ("", 0, None)

    def check(self, program: str, what: str, rank: int, host: str, status: int | None) -> None:
        """Called with a wait status when the first task has ended, and with None whenever a shell was lost.

        The first call starts the time limit. If the limit expires, the latest call determines the reported reason
        (flux-core's shell/doom.c).
        """
        code = 1 if status is None else exit_code(status)
        self._status = self._status if status is None else status
        subject = f"{os.path.basename(program)}: {what} rank {rank} on host {host}"
        how = "" if self._status is None else f" ({_disposition(self._status)})"
        if self._on_error and code:
            self._doomed(f"{subject} failed{how} and exit-on-error is set", code, self._status)
        elif self._timeout is not None:
            limit = format_duration(self._timeout)
            self._reason = f"{subject} exited{how} and exit-timeout={limit} has expired", code, self._status
            if self._timer is None:
                self._timer = self._reactor.clock.call_later(self._timeout, lambda: self._doomed(*self._reason))

    def stop(self) -> None:
        """Cancel the time limit, because all tasks have ended."""
        if self._timer is not None:
            self._timer.cancel()


def _disposition(status: int) -> str:
    return signal_text(os.WTERMSIG(status)) if os.WIFSIGNALED(status) else f"Exit {os.WEXITSTATUS(status)}"
