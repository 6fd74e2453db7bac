"""Convert the dates that ``date`` prints under ``FluxInstance.run()``, for the commands that use real time there.

Every file is newer than a date of the clock, so ``find -newermt "$(date)" -delete`` would remove them all, and so
would a comparison with a file that ``touch -d`` has dated. All times are in nanoseconds.
"""

from __future__ import annotations

from pytest_flux.clock.commands.converter import SECOND, Converter
from pytest_flux.clock.commands.date import is_literal, parse_date
from pytest_flux.clock.following.file_times import YEAR
from pytest_flux.environment.clock_state import read_date_offsets
from pytest_flux.system.unpatched import time


class DatesUnderRun:
    """The dates of one program. See ``environment/clock_state.py``. Raises LookupError if there is no clock."""

    def __init__(self) -> None:
        self.converter = Converter()
        self._real = time.time_ns()
        self._first_offset, self._offset = read_date_offsets()

    @property
    def has_jumped(self) -> bool:
        """Whether the clock has jumped since the program started."""
        return self._offset != self._first_offset

    @property
    def now(self) -> int:
        """The time that ``date`` shows."""
        return self._real + self._offset

    def parse(self, text: str) -> int | None:
        """The moment that ``text`` spells out, or None unless it is within a year of the clock. Raises ValueError."""
        moment = parse_date(text, self._real)
        is_near = self._real + self._first_offset - YEAR < moment < self.now + YEAR
        return moment if is_near and is_literal(text, moment, self._real) else None

    def with_same_age(self, moment: int) -> int:
        """The real time that is as long ago as ``moment`` is on the clock."""
        return moment - self._offset

    def when_passed(self, moment: int) -> int:
        """The real time at which ``date`` showed or skipped ``moment``."""
        stamp = self.with_same_age(moment)
        for end, left in reversed(self.converter.moments):
            if stamp >= end:
                break
            # Take back the jumps since the clock showed `left`, but none from before the program started.
            stamp = min(end, moment - max(self._first_offset, self._offset - (self.converter.now - left)))
        return stamp

    def was_shown(self, moment: int) -> bool:
        """Whether ``date`` may have printed ``moment`` as the present time, perhaps without its fraction."""
        ends = [end for end, _ in self.converter.moments]
        stamps = (self.when_passed(each) for each in (moment, moment + SECOND))
        return bool(ends) and any(stamp > ends[0] and stamp not in ends for stamp in stamps)
