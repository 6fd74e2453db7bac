"""Timers to which the mode ``auto`` does not jump for their own sake.

A fault that is planned for minute 30 is meant for the jobs of the test. If its timer made an idle clock jump, the
fault would begin and end while the tool under test is still starting. So that timer is *passive*: it fires when the
clock passes it, but the clock only jumps there if a job or another timer is waiting too.

A test may also do nothing but wait for the fault. So that it does not hang, the clock jumps after all once the
instance has been idle for PATIENCE real seconds. A fault that passes in this way is listed as missed.
"""

from __future__ import annotations

from collections.abc import Callable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.reactor.virtual_clock import VirtualClock

PATIENCE = 5.0


class PassiveHolds:
    """The ``clock.hold`` requests with passive timers. ``has_jobs`` tells whether any job is active."""

    def __init__(self, clock: VirtualClock, reactor: Reactor, has_jobs: Callable[[], bool]) -> None:
        self._reactor = reactor
        self._patience: Timer | None = None
        # The virtual time at which the instance became idle, and whether it has been idle for too long.
        self._idle_at: float | None = None
        self._is_overdue = False
        self._clock = clock
        self._has_jobs = has_jobs
        self._until_submission: dict[object, bool] = {}

    def add(self, request: object, *, until_submission: bool) -> None:
        """Make the timer of a request passive. A fault that rejects submissions passes ``until_submission``.

        Such a fault has had its effect with the first submission, and no job would ever let it end.
        """
        self._until_submission[request] = until_submission

    def discard(self, request: object) -> None:
        """Called when the timer of a request has fired, or was canceled."""
        self._until_submission.pop(request, None)

    def note_submission(self) -> None:
        """Called for each attempt to submit a job."""
        self._until_submission = {request: until for request, until in self._until_submission.items() if not until}

    def prevent_jump(self, *, others_wait: bool) -> bool:
        """Whether the idle clock must stay where it is. ``others_wait`` is true if other brokers have timers."""
        count = len(self._until_submission)
        are_alone = count > 0 and not others_wait and not self._has_jobs() and self._clock.count_timers() <= count
        idle_at = self._clock.time() if are_alone else None
        if idle_at != self._idle_at:
            if self._patience is not None:
                self._patience.cancel()
            self._patience = self._reactor.call_later(PATIENCE, self._give_up) if are_alone else None
            self._idle_at, self._is_overdue = idle_at, False
        return are_alone and not self._is_overdue

    def _give_up(self) -> None:
        self._is_overdue = True
        self._reactor.stir()

    @property
    def are_pending(self) -> bool:
        """Whether there are any passive timers."""
        return bool(self._until_submission)
