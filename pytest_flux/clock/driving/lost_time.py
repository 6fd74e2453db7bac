"""Keep the wait for a CPU behind other programs out of the clock's timeouts (``system/load.py``)."""

from __future__ import annotations

from collections.abc import Iterable

from pytest_flux.clock import thresholds
from pytest_flux.system import load
from pytest_flux.system.unpatched import time


class LostTime:
    """Measures the load during one delay after another."""

    def __init__(self) -> None:
        self._delay = self._lost = 0.0
        self._sample: load.Sample | None = None

    def subtract_from(self, delay: float, holders: Iterable[int] = ()) -> float:
        """The part of a delay, in real seconds, that counts towards a timeout. Call this often while it lasts.

        A shorter delay than the last is a new one. ``holders`` are the ids of the processes that cause it.
        """
        if delay < self._delay:
            self._lost, self._sample = 0.0, None
        self._delay, before = delay, self._sample
        unmeasured = delay if before is None else time.monotonic() - before.time
        if unmeasured >= thresholds.LOAD_POLL:
            pids = set(holders)
            self._sample = sample = load.take_sample(pids, ())
            if before is not None:
                # Only the holders count as the test's own load. It must not pay for the CPU time of our looks.
                own = {pid: used for pid, used in sample.own.items() if pid in pids}
                self._lost += sample._replace(own=own).lost_since(before)
        return max(delay - self._lost, delay / thresholds.MOST_LOADED_TIMEOUTS)
