"""Show the table of holds (``clock.holds``) without affecting it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import CHANGED, FIRM, Hold
from pytest_flux.clock.inspection.activity import ProcessWatch
from pytest_flux.clock.inspection.descriptions import describe, explain
from pytest_flux.embedded.broker.clock.job_times import JobTimes
from pytest_flux.embedded.broker.clock.outliving import OutlivingJobs
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.embedded.broker.clock.table import HoldTable, Look

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.reactor.reactor import Reactor


class Leadership(NamedTuple):
    """The part of the answer that only ``leader.py`` knows."""

    description: dict[str, Any]
    is_driven: bool
    drivers_look: Look
    stops: list[Hold]
    guesses: list[Hold]
    """The holds of the mode ``auto``."""
    graced: float | None
    """The real seconds that the present request to move time has spent on grace periods; None without a request."""


class Inspections:
    """The requests that wait for a survey. It is true if there are any."""

    def __init__(
        self,
        keeper: RootTimekeeper,
        reactor: Reactor,
        sleepers: Sleepers,
        table: HoldTable,
        outliving: OutlivingJobs,
        job_times: JobTimes,
        ask_leader: Callable[[], Leadership],
    ) -> None:
        self.queries = 0
        """The number of requests with which clients have asked about jobs."""
        self._keeper = keeper
        self._reactor = reactor
        self._sleepers = sleepers
        self._table = table
        self._outliving = outliving
        self._job_times = job_times
        self._ask_leader = ask_leader
        self._waiting: dict[Request, Sequence[int]] = {}

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, request: Request, programs: Sequence[int]) -> None:
        """Answer a request after a survey, or without one if a broker stays busy."""
        self._waiting[request] = programs
        self._reactor.call_later(thresholds.INSPECTION_SURVEY, lambda: self._answer(request))
        self._keeper.note_change()

    def answer_next(self) -> None:
        """Answer the oldest request."""
        self._answer(next(iter(self._waiting)))

    def _answer(self, request: Request) -> None:
        if (programs := self._waiting.pop(request, None)) is None:
            return
        keeper, leader = self._keeper, self._ask_leader()
        # Use separate watches, because each look of the table's watch counts towards a jump.
        report, look, of_programs = keeper.full_report(), leader.drivers_look, ProcessWatch()
        found = self._table.of_processes(ProcessWatch(), report, look._replace(programs=[*look.programs, *programs]))
        holds = [
            *keeper.holds_of_brokers(),
            *leader.stops,
            *(self._outliving.holds() or found),
            *look.holds,
            *leader.guesses,
        ]
        # The thread that asks is busy only with asking.
        asker = request.json().get("thread") if request.message.payload else None
        holds = [describe(each, is_obstacle=True) for each in holds if each.kind != CHANGED and each.thread != asker]
        of_programs.look(programs, (), ())
        is_in_grace = leader.graced is not None and holds and all(each.kind != FIRM for each in holds)
        state = {
            "holds": holds,
            "text": explain(holds),
            "next": keeper.to_seconds(keeper.next_timer()),
            "is_stopped": not leader.is_driven,
            "graced": (leader.graced or 0.0) + (thresholds.LONGEST_GRACE if is_in_grace else 0.0),
            "job_events": keeper.count_job_events(),
            "job_times": self._job_times.describe(look.members),
            "queries": self.queries,
            "sleeps": [(end, pid not in of_programs.cpu) for pid, end in self._sleepers.real_ends.items()],
            "has_client": not of_programs.cpu.keys().isdisjoint((*report.clients, *self._sleepers.pids)),
        }
        request.respond(leader.description | state)
        self._reactor.stir()
