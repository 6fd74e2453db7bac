"""Keep the order of events independent of the speed of the machine.

If a test submits two jobs, the second may arrive before the first has been scheduled. So while time stands still,
requests to the job manager are queued, and each is processed once the previous one has had all its effects. Requests
are not queued while processes run, because a task may have to submit a job before it can react to a signal.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

from pytest_flux.clock import thresholds

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor


class RequestQueue:
    """The requests that have to wait. The timekeeper calls :meth:`pass_next` when all brokers are idle."""

    def __init__(self, reactor: Reactor, router: Router) -> None:
        self._reactor = reactor
        self._router = router
        self._messages: deque[Message] = deque()
        self._timeout: Timer | None = None
        self.is_passing = False
        """Whether the router is handling a request from this queue."""

    def __len__(self) -> int:
        return len(self._messages)

    def add(self, message: Message) -> None:
        """Queue a request."""
        self._messages.append(message)
        if len(self._messages) == 1:
            self._wait_for_rest()
        self._reactor.stir()

    def pass_next(self) -> None:
        """Pass the oldest request to the router."""
        if self._timeout is not None:
            self._timeout.cancel()
        message = self._messages.popleft()
        if self._messages:
            self._wait_for_rest()
        self.is_passing = True
        try:
            self._router.request(message)
        finally:
            self.is_passing = False
        self._reactor.stir()

    def pass_all(self) -> None:
        """Pass all requests to the router, without waiting."""
        while self._messages:
            self.pass_next()

    def _wait_for_rest(self) -> None:
        # A suspended rank never becomes idle, so the queued requests are processed anyway after a while.
        self._timeout = self._reactor.call_later(thresholds.QUEUED_REQUEST_LAPSE, self.pass_all)
