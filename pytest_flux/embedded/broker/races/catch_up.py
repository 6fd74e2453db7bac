"""Keep a delay that exposes one race from hiding the opposite race.

While a job is held back, code wins that assumes the job is still pending: it can cancel the job, change its urgency
or depend on it, although by then the job would have finished on flux-core. So before such a request is served, the
job is released, and the request waits for as long as the job did. It then finds what it would have found by default.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races.steps import EVENTLOG, RELEASE, SCHEDULE, START

if TYPE_CHECKING:
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_JOB_STEPS = (SCHEDULE, START, RELEASE)

_HELPED_BY_DELAY: dict[str, tuple[str, ...]] = {
    "job-ingest.submit": _JOB_STEPS,
    "job-manager.memo": _JOB_STEPS,
    "job-manager.queue-start": _JOB_STEPS,
    "job-manager.update": _JOB_STEPS,
    "job-manager.urgency": _JOB_STEPS,
    "resource.drain": _JOB_STEPS,
    # Not START: a job that is cancelled before its tasks exist is one of the races to expose.
    "job-manager.raise": (SCHEDULE, RELEASE),
    "job-manager.raiseall": (SCHEDULE, RELEASE),
    "job-manager.kill": (RELEASE,),
}
"""Requests that are more likely to succeed while these steps are held back."""

_NEGLIGIBLE = 0.005
"""flux-core takes longer than this to accept a submission, so a shorter delay gives one no advantage."""


def overdue_steps(topic: str, *, is_late: bool) -> tuple[str, ...]:
    """The steps that must not be held back during a request.

    ``is_late`` means that on flux-core, the sender would still have been starting up when the step was taken.
    """
    return (*_JOB_STEPS, EVENTLOG) if is_late else _HELPED_BY_DELAY.get(topic, ())


class CatchUp:
    """Postpones requests, and passes them to ``route`` later. Each client's requests stay in order."""

    def __init__(self, reactor: Reactor, route: Callable[[Message], None]) -> None:
        self._reactor = reactor
        self._route = route
        self._postponed: dict[str, list[Message]] = {}
        self._is_resuming = False

    @property
    def is_active(self) -> bool:
        """Whether any request is postponed."""
        return bool(self._postponed)

    def postpone(self, message: Message, seconds: float) -> bool:
        """Postpone a request by ``seconds``, or until after its sender's earlier ones. Return whether it waits."""
        sender = (message.routes or [""])[0]
        if sender not in self._postponed:
            is_negligible = seconds <= (_NEGLIGIBLE if message.topic == "job-ingest.submit" else 0)
            # A request waits only once, or a stream of submissions by another client could starve it.
            if is_negligible or self._is_resuming:
                return False
            self._postponed[sender] = []
            # call_soon puts the request behind a pass of the scheduler that is already planned.
            self._reactor.call_later(seconds, lambda: self._reactor.call_soon(lambda: self._route_postponed(sender)))
        self._postponed[sender].append(message)
        return True

    def _route_postponed(self, sender: str) -> None:
        self._is_resuming = True
        try:
            for message in self._postponed.pop(sender):
                self._route(message)
        finally:
            self._is_resuming = False
