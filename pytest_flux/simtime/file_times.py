"""Show the times of files in virtual time, under ``follow(processes=True)``.

Tools compare these times with the clock, for example to find a stale heartbeat file. The kernel stamps files with the
real time, so the driver logs when each virtual moment ended, and ``os.stat`` translates. Nothing changes on disk.
"""

from __future__ import annotations

import struct
from bisect import bisect_left

from pytest_flux.simtime import board as shared
from pytest_flux.system.unpatched import os, time

_ENTRY = struct.Struct("2q")
"""The real nanoseconds at which a moment ended, and its virtual microseconds. The first entry marks the start."""

_COARSE = 5
"""Linux's CLOCK_REALTIME_COARSE, with which files are stamped. It is a few milliseconds behind."""

_TICK = 10_000_000

_SHRINK = 1000
"""Files of the same virtual moment keep their order: a real second between them becomes a millisecond."""


class FileTimes:
    """The log of one block."""

    def __init__(self, board: shared.Board) -> None:
        self._board = board
        self._path = f"{board.directory}/times"
        self._ends: list[int] = []
        self._moments: list[int] = []

    def end_moment(self, real: int, moment: int, *, is_exact: bool) -> None:
        """Record that time leaves ``moment``, in which nothing was written after ``real`` nanoseconds.

        With ``is_exact``, wait until new files get later stamps.
        """
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        except FileNotFoundError:
            # The instance has ended.
            return
        try:
            os.write(descriptor, _ENTRY.pack(real, moment))
        finally:
            os.close(descriptor)
        self._board.fields[shared.MOMENTS] += 1
        while is_exact and 0 <= real - _read_file_clock() < 5 * _TICK:
            time.sleep(0.0003)

    def translate(self, stamp: int, now: int, real: int) -> int:
        """Convert the stamp of a file to virtual nanoseconds, at the time ``now`` and at ``real`` nanoseconds."""
        if len(self._ends) < self._board.fields[shared.MOMENTS]:
            self._read_log()
        ends, moments = self._ends, self._moments
        if not ends:
            return stamp
        if ends[0] < stamp <= real:
            index = bisect_left(ends, stamp)
            return (moments[index] if index < len(ends) else now) * 1000 + (stamp - ends[index - 1]) // _SHRINK
        if abs(stamp - now * 1000) < abs(stamp - real):
            # A program has set this stamp to a virtual time.
            return stamp
        # An older file keeps the age that it had at the start, and a stamp in the future keeps its distance.
        return stamp + (moments[0] * 1000 - ends[0] if stamp <= real else now * 1000 - real)

    def _read_log(self) -> None:
        try:
            descriptor = os.open(self._path, os.O_RDONLY)
        except OSError:
            return
        known, count = len(self._ends), self._board.fields[shared.MOMENTS]
        try:
            data = os.pread(descriptor, max(count - known, 0) * _ENTRY.size, known * _ENTRY.size)
        finally:
            os.close(descriptor)
        entries = list(_ENTRY.iter_unpack(data))
        # Another thread may be adding the same entries.
        self._moments[known : known + len(entries)] = [moment for _, moment in entries]
        self._ends[known : known + len(entries)] = [end for end, _ in entries]


def _read_file_clock() -> int:
    try:
        return time.clock_gettime_ns(_COARSE) if os.uname().sysname == "Linux" else time.time_ns()
    except OSError:
        return time.time_ns() - _TICK
