"""Give rank 0 the signal that stops the instance, if it needs one.

The effect of a signal depends on the broker's state. While it runs, the signal starts the shutdown. While it stops,
the signal aborts the cleanup or rc3, which writes the dump. While it starts, a real broker may ignore the signal. So
we ask for the state first.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.reactor.clock import Timer
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.query import BrokerQuery

# The interval, in seconds, between requests to a starting broker.
_INTERVAL = 0.01
# A broker that does not tell its state within this many seconds gets the signal anyway.
_ANSWER_LIMIT = 2.0
# In these states, signals have no effect at all.
_BEFORE_START = ("none", "load-builtins")
_STARTING = ("join", "config-sync", "init", "quorum")


class LeaderSignal:
    """Decides when to call ``send``, which signals rank 0. ``path`` is the socket of rank 0."""

    def __init__(self, reactor: Reactor, path: str, send: Callable[[], None]) -> None:
        self._reactor = reactor
        self._path = path
        self._send = send
        self._query: BrokerQuery | None = None
        self._timer: Timer | None = None
        self._is_starting = False

    def watch_start(self) -> None:
        """Ask a real rank 0 to report when it runs: until then, it may ignore signals."""
        self._is_starting = True
        self._ask("state-machine.wait", lambda _: self.cancel(), _INTERVAL)

    def deliver(self, *, has_signal: bool) -> None:
        """Make rank 0 stop. ``has_signal`` says that it has received the signal from somebody else."""
        if not has_signal and not os.path.exists(self._path):
            # The broker cannot be asked: it has hardly started, or its socket is gone.
            self._send()
            has_signal = True
        if not has_signal:
            self._timer = self._reactor.call_later(_ANSWER_LIMIT, self._send_unasked)
        if not has_signal or self._is_starting:
            self._ask("state-machine.get", partial(self._take_state, ""), _INTERVAL if has_signal else 0)

    def has_lost_socket(self) -> bool:
        """Whether the socket is missing, although :meth:`watch_start` is no longer waiting for the broker."""
        return not self._is_starting and not os.path.exists(self._path)

    def deliver_after(self, delay: float) -> None:
        """Send the signal in ``delay`` seconds, unless :meth:`cancel` is called first."""
        self._timer = self._reactor.call_later(delay, self._send_unasked)

    def cancel(self) -> None:
        """Send nothing more."""
        self._is_starting = False
        self._cancel_request()

    def _cancel_request(self) -> None:
        for pending in (self._query, self._timer):
            if pending is not None:
                pending.cancel()
        self._query = self._timer = None

    def _ask(self, topic: str, answered: Callable[[list[dict[str, Any]]], None], interval: float) -> None:
        from pytest_flux.launcher.query import BrokerQuery

        if self._query is not None:
            self._query.cancel()
        self._query = BrokerQuery(self._reactor, self._path, ((topic, {}),), answered, interval=interval)

    def _send_unasked(self) -> None:
        self._timer = None
        if not self._is_starting:
            self.cancel()
        self._send()

    def _take_state(self, before: str, answers: list[dict[str, Any]]) -> None:
        """Send the signal once in each state, until the broker runs or stops."""
        if not answers and self._timer is not None:
            self._send_unasked()
            return
        state = answers[0].get("state") if answers else None
        self._cancel_request()
        if state != before and state in (*_STARTING, "run"):
            self._send()
        if state in (*_BEFORE_START, *_STARTING):
            self._ask("state-machine.get", partial(self._take_state, state), _INTERVAL)
