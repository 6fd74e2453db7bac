"""The mode ``auto`` cannot see the test, so it guesses what the test is waiting for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.clock import thresholds
from pytest_flux.clock.holds import UNASKED, WAITING, Hold
from pytest_flux.embedded.broker.clock.outliving import OutlivingJobs
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.embedded.broker.clock.table import HoldTable
from pytest_flux.embedded.broker.clock.timekeeper import Workload

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request


_UNASKED = Hold(
    UNASKED,
    owner="the test",
    reason="may want its jobs to keep running, since none of their processes waits for a time",
    remedy="to get further at once, use clock.advance() or clock.run_until()",
)
_PLANNED = Hold(WAITING, owner="a planned fault", reason="is waiting for the first job")


class AutoHolds:
    """The holds that exist only in the mode ``auto``."""

    def __init__(
        self,
        keeper: RootTimekeeper,
        workload: Workload,
        sleepers: Sleepers,
        table: HoldTable,
        outliving: OutlivingJobs,
    ) -> None:
        self.planned: dict[Request, bool] = {}
        """The passive ``clock.hold`` requests, each with its ``until_submission``."""
        self._keeper = keeper
        self._workload = workload
        self._sleepers = sleepers
        self._table = table
        self._outliving = outliving

    def note_submission(self) -> None:
        """Record that a client has tried to submit a job."""
        self.planned = {request: until for request, until in self.planned.items() if not until}

    def find(self) -> list[Hold]:
        """The holds at present."""
        keeper, clock = self._keeper, self._keeper.clock
        has_deadline = self._sleepers.has_deadline or keeper.has_nested_timer
        if keeper.is_busy and not (has_deadline or self._table.scripts or self.planned):
            # Tests use `sleep inf` to keep a job running, so it must not reach its time limit immediately.
            return [_UNASKED]
        is_idle = (
            self.planned and not self._workload.has_jobs() and all(each.due is None for each in keeper.child_reports)
        )
        since = [clock.time()] if is_idle and len(clock.pending_timers()) <= len(self.planned) else []
        # A test may also do nothing but wait for the fault, which is then listed as missed.
        has_lapsed = self._table.has_lapsed("fault", since, thresholds.PLANNED_FAULT_LAPSE)
        return [_PLANNED] if since and not has_lapsed else []

    def forbid_jump(self) -> bool:
        """Whether time cannot jump, whatever the processes do. End jobs that have outlived a block for too long."""
        outlived = self._outliving.holds()
        if self._table.has_lapsed("outlived", outlived, thresholds.OUTLIVING_LAPSE):
            self._outliving.end_jobs()
        return bool(outlived) or _UNASKED in self.find()
