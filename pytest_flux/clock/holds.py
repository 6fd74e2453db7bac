"""A hold is a reason why time may not jump. ``arbiter.py`` decides what follows from it."""

from __future__ import annotations

from typing import NamedTuple

WORKING = "working"  # A process or thread computes.
CHANGED = "changed"  # It has run since the last look, and may have woken another. The next look will tell.
WAITING = "waiting"  # It waits for something other than the clock.
FIRM = "firm"  # A hold that is never overridden, such as the function of a stand-in.
UNASKED = "unasked"  # In the mode "auto": no process is waiting for the next deadline.

UNCONFIRMED = "has not been quiet for long enough"
"""The reason of a CHANGED hold if nothing has run, but the system does not show whether a process is about to."""


class Hold(NamedTuple):
    """Something that keeps time from jumping. ``owner``, ``reason`` and ``remedy`` describe it in words."""

    kind: str
    pid: int = 0
    thread: int = 0
    cpu: float = 0.0
    """The CPU seconds that the owner has used, from any starting point."""
    root: int = 0
    """The job shell or program from which the process descends."""
    in_job: bool = False
    # These are expensive for processes, so ``descriptions.py`` adds them on demand.
    owner: str = ""
    reason: str = ""
    remedy: str = ""

    def __str__(self) -> str:
        text = f"{self.owner} {self.reason}"
        if self.remedy:
            text += f"; {self.remedy}"
        return text


NESTED = Hold(WORKING, in_job=True, owner="a nested instance", reason="is starting or ending itself or a job")
