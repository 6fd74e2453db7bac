"""Timers to which the mode ``auto`` does not jump for their own sake.

A fault that is planned for minute 30 is meant for the jobs of the test. If its timer made an idle clock jump, the
fault would begin and end while the tool under test is still starting. So that timer is *passive*: it fires when the
clock passes it, but the clock only jumps there if a job or another timer is waiting too.
"""

from __future__ import annotations

from collections.abc import Callable

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.reactor.virtual_clock import VirtualClock


class PassiveHolds:
    """The ``clock.hold`` requests with passive timers. ``has_jobs`` tells whether any job is active."""

    def __init__(self, clock: VirtualClock, has_jobs: Callable[[], bool]) -> None:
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

    @property
    def are_alone(self) -> bool:
        """Whether nothing but passive timers waits for the clock."""
        count = len(self._until_submission)
        return count > 0 and not self._has_jobs() and self._clock.count_timers() <= count
