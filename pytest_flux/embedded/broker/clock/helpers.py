"""Processes that ``advance`` waits for although they are blocked, because later events depend on them.

These *helpers* are the commands of cron and housekeeping, and stand-ins that are asking the test what to do. A helper
may never finish, so the wait for each one is limited.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from pytest_flux.system.process_table import has_exited

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.listener import Channel
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_PATIENCE = 2.0
"""Real seconds that the clock waits for a helper."""


class Helpers:
    """``commands`` lists the running commands of cron and housekeeping."""

    def __init__(self, reactor: Reactor, commands: Callable[[], set[object]]) -> None:
        self._reactor = reactor
        self._commands = commands
        # The process ids of the stand-ins that are asking.
        self._callers: dict[Channel, int] = {}
        self._slow: set[object] = set()
        self._patience: Timer | None = None
        # The real times at which processes that a broker still lists were first found dead.
        self._exits: dict[int, float] = {}

    def add_caller(self, channel: Channel, pid: int) -> None:
        """Record that a stand-in is waiting for the test, until it closes ``channel``."""

        def forget() -> None:
            del self._callers[channel]

        self._callers[channel], channel.on_close = pid, forget

    def hold_time(self, sleeping: Collection[int], *, are_resting: bool) -> bool:
        """Whether to wait for a helper. ``sleeping`` are the processes that wait on the clock."""
        commands = self._commands()
        self._slow &= {*commands, *self._callers}
        awaited = commands | {channel for channel, pid in self._callers.items() if pid not in sleeping}
        waits = not are_resting and bool(awaited - self._slow)
        if waits and self._patience is None:
            self._patience = self._reactor.call_later(_PATIENCE, self._give_up)
        elif not waits and self._patience is not None:
            self._patience.cancel()
            self._patience = None
        return waits

    def _give_up(self) -> None:
        self._patience = None
        self._slow = {*self._commands(), *self._callers}
        self._reactor.stir()

    def has_unnoticed_exit(self, roots: Sequence[int]) -> bool:
        """Whether a command has exited, and its broker has yet to notice.

        A dead process looks like one that rests, but housekeeping still holds its node. The wait is limited, because
        a broker also lists a dead process for as long as one of its children keeps the output open.
        """
        now = self._reactor.monotonic()
        dead = [pid for pid in roots if has_exited(pid)] if self._commands() else []
        self._exits = {pid: self._exits.get(pid, now) for pid in dead}
        return any(now - since < _PATIENCE for since in self._exits.values())
