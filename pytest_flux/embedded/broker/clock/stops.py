"""Clients that stop time (``clock.hold``), as the fault injector does to act between two events."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.holds import FIRM, Hold
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request


class Stops:
    """The requests that have stopped time, and the *guards*, which will. It is true while time is stopped.

    ``halt`` stops the clock, and returns its description.
    """

    def __init__(self, keeper: RootTimekeeper, sleepers: Sleepers, halt: Callable[[], dict[str, Any]]) -> None:
        self.has_news = True
        """Whether there has been an event since time last moved."""
        self._keeper = keeper
        self._sleepers = sleepers
        self._halt = halt
        self._stops: set[Request] = set()
        self._guards: dict[Request, tuple[int, int]] = {}
        # The moment that the last look has named as next only so that its client runs into a guard.
        self._guard_moment: int | None = None

    def __bool__(self) -> bool:
        return bool(self._stops)

    def holds(self) -> list[Hold]:
        """One hold for each client that has stopped time."""
        return [Hold(FIRM, owner="a fault", reason="is being injected or checked") for _ in self._stops]

    def guard(self, request: Request, after: int, job_events: int) -> None:
        """Stop time for a client after the first event that is later than ``after``.

        An event is a timer that is due, or a request that may change the instance. Time also stops once there are
        more than ``job_events`` job events.
        """
        self._guards[request] = after, job_events

    def stop_time(self, request: Request) -> None:
        """Answer a request. From now on time stands still, until the request is passed to :meth:`discard`."""
        self._guards.pop(request, None)
        if request not in self._stops:
            self._stops.add(request)
            request.respond({**self._halt(), "job_events": self._count_events()})

    def discard(self, request: Request) -> None:
        """Undo :meth:`guard` and :meth:`stop_time`."""
        self._guards.pop(request, None)
        self._stops.discard(request)

    def stop_for_guards(self) -> bool:
        """Stop time for the clients that have not seen the latest events. Return whether there are any."""
        guards = self._due_guards()
        for request in guards:
            self.stop_time(request)
        return bool(guards)

    def lead_into_guard(self, due: int | None) -> int | None:
        """The next deadline to name in the answer to a look, given that the next timer is ``due``.

        The client must not jump over a guard, but a look also happens while its threads still run. So time only stops
        when the client asks to move on, to a deadline that we place a microsecond ahead.
        """
        now = self._keeper.clock.state[0]
        if due != now and self._due_guards():
            due = self._guard_moment = now + 1
        return due

    def has_misled(self, goal: int | None) -> bool:
        """Whether the goal of the next look is such a deadline, whose guard has gone in the meantime."""
        moment, self._guard_moment = self._guard_moment, None
        return moment is not None and goal == moment != self._keeper.next_timer() and not self._due_guards()

    def _count_events(self) -> int:
        """A process that begins to sleep also counts as a job event."""
        return self._keeper.count_job_events() + self._sleepers.count

    def _due_guards(self) -> list[Request]:
        now, count = self._keeper.clock.state[0], self._count_events()
        return [
            request
            for request, (after, job_events) in self._guards.items()
            if job_events < count or (self.has_news and after < now)
        ]
