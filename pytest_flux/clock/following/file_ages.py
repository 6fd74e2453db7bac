"""The broker logs its jumps outside ``follow(processes=True)`` blocks, so that files age (``file_times.py``).

The kernel stamps files with a clock that ticks every few milliseconds. To tell the files before a jump from those
after it, we may have to wait for the next tick. Most instances never convert the time of a file, so until one does,
these waits have a small budget. Beyond it, a file that is written just before a jump may get a time after the jump.
"""

from __future__ import annotations

import contextlib

from pytest_flux.clock import thresholds
from pytest_flux.clock.following.file_times import FileTimes, read_file_clock
from pytest_flux.environment import following
from pytest_flux.system.unpatched import os, time

_SECOND = 1_000_000


class FileAges:
    """The log of the instance whose processes join at ``directory``. Virtual times are microseconds."""

    def __init__(self, directory: str) -> None:
        self.is_needed = False
        """Whether the instance has had a block, or a command has converted the time of a file."""
        self._directory = directory
        self._times = FileTimes(directory)
        self._credit, self._refilled = thresholds.FILE_CLOCK_BUDGET, time.monotonic()
        self._logged = 0
        self._began = read_file_clock() - 1

    def note_reader(self, now: int) -> None:
        """Called before a command converts the times of files. It needs an entry, even if time has never moved."""
        self.is_needed = True
        self._mark_start(now)

    def _mark_start(self, now: int) -> None:
        """Begin the log with the instance. Otherwise, the first files of a job would be older than the job."""
        if not os.path.exists(following.file_log(self._directory)):
            self._times.end_moment(self._began, now * 1000, is_exact=False)

    def note_jump(self, now: int, goal: int, *, is_look: bool) -> None:
        """Called before time moves from ``now`` to ``goal``. Inside a block, the test logs its own looks."""
        begin = time.monotonic()
        self._credit = min(
            self._credit + (begin - self._refilled) * thresholds.FILE_CLOCK_SHARE, thresholds.FILE_CLOCK_BUDGET
        )
        self._refilled = begin
        is_exact = goal - now >= _SECOND and (self.is_needed or self._credit > thresholds.FILE_CLOCK_BUDGET / 4)
        real = time.time_ns() if is_exact else read_file_clock() - 1
        if real > self._logged and not (is_look and os.path.isdir(self._directory)):
            if not self._logged:
                self._mark_start(now)
            self._logged = real
            self._times.end_moment(real, now * 1000, is_exact=is_exact)
            if is_exact:
                self._credit -= time.monotonic() - begin

    def close(self) -> None:
        """Remove the log, and the files that belong to it."""
        for find_path in (following.file_log, following.future_stamps, following.record_of_test):
            with contextlib.suppress(OSError):
                os.unlink(find_path(self._directory))
