"""Which job an id stands for, across restarts.

Flux gives out increasing ids, and after a restart continues above the highest one in its saved state. It gives the
ids above that one out again. So a job is identified by its id together with the *epoch* that has given out this id.
"""

from __future__ import annotations


class Epoch:
    """The ids above ``floor``, which one run gives out. It has found the lower ones in the state of ``previous``."""

    def __init__(self, floor: float = 0, previous: Epoch | None = None) -> None:
        self.floor = floor
        self._previous = previous if floor else None

    def of(self, jobid: int) -> Epoch:
        """Return the epoch that has given out an id: this one, or an earlier one."""
        epoch = self
        while jobid <= epoch.floor and epoch._previous is not None:
            epoch = epoch._previous
        return epoch
