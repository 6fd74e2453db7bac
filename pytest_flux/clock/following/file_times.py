"""Convert the times of files between real and virtual time, in jobs and under ``follow(processes=True)``.

Tools compare these times with the clock, for example to find a stale heartbeat file. The kernel stamps files with the
real time, so the test (or, outside a block, the broker) logs when each virtual moment ended, and readers translate.
Stamps on disk stay real, even if a program sets them, so that `make` sees the right order. The log lasts as long as
the instance.

All times are in nanoseconds since the epoch.
"""

from __future__ import annotations

import errno
import struct
from bisect import bisect_left, bisect_right
from contextlib import suppress

from pytest_flux.environment import following
from pytest_flux.system.unpatched import open, os, time

_ENTRY = struct.Struct("3q")
"""A kind, a real time and a virtual time. The first entry marks the start."""

# A moment has ended; a program has set a stamp, which it must read back exactly; that stamp is in the future.
_END, _PIN, _FUTURE = 0, 1, 2

_COARSE = 5
"""Linux's CLOCK_REALTIME_COARSE, with which files are stamped. It is a few milliseconds behind."""

_MILLISECOND = 1_000_000
_SECOND = 1000 * _MILLISECOND
_TICK = 10 * _MILLISECOND
YEAR = 365 * 86400 * _SECOND
_MOST_ORIGINALS = 10_000

_GAP = _MILLISECOND // 10
"""The real time after the end of a moment that is reserved for the stamps of times that the clock has jumped over."""

_SHRINK = 1000
"""Files of the same virtual moment keep their order: a real second between them becomes a millisecond."""


class FileTimes:
    """The log of the instance whose processes join at ``directory``."""

    def __init__(self, directory: str) -> None:
        self._path = following.file_log(directory)
        self._future_path = following.future_stamps(directory)
        self._guess_path = following.guessed_stamps(directory)
        self._size = 0
        # The times that were in the future when a program set them, and that we have yet to see pass.
        self._futures: set[int] = set()
        # Files with stamps after ``_ends[i - 1]``, up to ``_ends[i]``, have virtual times from ``_starts[i]`` on.
        self._ends: list[int] = []
        self._starts: list[int] = []
        self._pins: dict[int, int] = {}
        # The stamps behind recent results, so that a copy gets exactly the stamp of its original.
        self._originals: dict[int, int] = {}

    def end_moment(self, real: int, moment: int, *, is_exact: bool) -> None:
        """Record that time leaves ``moment``, in which nothing was written after the time ``real``.

        With ``is_exact``, wait until new files get later stamps.
        """
        self._append_entry(_END, real, moment)
        if is_exact:
            wait_for_later_stamps(self._path, real + _GAP)

    def refresh(self) -> None:
        """Read new entries. Call this before the conversions."""
        try:
            if os.stat(self._path).st_size > self._size:
                self._read_log()
        except OSError:
            # The instance has ended.
            return

    def to_virtual(self, stamp: int, now: int, real: int) -> int:
        """Convert the stamp of a file. ``now`` and ``real`` are the present times."""
        ends = self._ends
        if not ends or stamp in self._pins:
            return self._pins.get(stamp, stamp)
        if self.is_ambiguous(stamp, now, real):
            # Take the end of the second, so that a new file never seems old, and leave a mark for the test's warning.
            moment = self._look_up(min(stamp + _SECOND - 1, real), now)
            _append_to(self._guess_path, b"")
        elif ends[0] < stamp <= real:
            moment = self._look_up(stamp, now)
        elif abs(stamp - now) < abs(stamp - real):
            # A program such as `touch -d` has set this stamp to a virtual time.
            return stamp
        else:
            # An older file keeps the age that it had at the start, and a stamp in the future keeps its distance.
            moment = stamp + (self._starts[0] - ends[0] if stamp <= real else now - real)
            if stamp % _SECOND == 0:
                # Undo what tar has cut off.
                moment += -moment % _SECOND
        if len(self._originals) > _MOST_ORIGINALS:
            self._originals.clear()
        self._originals[moment] = stamp
        return moment

    def _look_up(self, stamp: int, now: int) -> int:
        index = bisect_left(self._ends, stamp)
        if not index:
            return stamp + self._starts[0] - self._ends[0]
        return self._start_of(index, now) + (stamp - self._ends[index - 1]) // _SHRINK

    def is_ambiguous(self, stamp: int, now: int, real: int) -> bool:
        """Whether a stamp is a whole second, as those of tar are, and the clock has jumped in that second."""
        if stamp % _SECOND or not self._ends or not self._ends[0] - _SECOND < stamp <= real:
            return False
        return self._look_up(min(stamp + _SECOND - 1, real), now) - self._look_up(stamp, now) > 2 * _SECOND

    def skipped(self, start: int, end: int, real: int) -> int:
        """About how much time the clock has jumped over between two moments. ``real`` is the present time."""
        moments, stamps = [*self._starts, end], [*self._ends, real]
        jumps = range(bisect_left(self._starts, start), bisect_left(self._starts, end))
        return sum(max(min(moments[at + 1], end) - moments[at] - (stamps[at + 1] - stamps[at]), 0) for at in jumps)

    @property
    def start(self) -> int:
        """The real time at which the log starts, or the present time if it is empty."""
        return self._ends[0] if self._ends else time.time_ns()

    def is_recent(self, stamp: int) -> bool:
        """Whether a file was written after the start of the log."""
        return bool(self._ends) and stamp > self._ends[0]

    def to_real(self, moment: int, now: int, real: int) -> int:
        """The stamp that a file has if it was written at ``moment``."""
        ends = self._ends
        if not ends or moment in self._originals:
            return self._originals.get(moment, moment)
        if moment <= self._starts[0]:
            return moment + ends[0] - self._starts[0]
        if moment >= now:
            # Stay behind the kernel's clock, or the next file would seem older.
            return min(real, _next_stamp(self._path)) + moment - now
        index = bisect_right(self._starts, moment, hi=len(ends)) - 1
        last, following_start = self._last_of(index), self._start_of(index + 1, now)
        if moment <= last:
            return ends[index - 1] + (moment - self._starts[index]) * _SHRINK
        # Time has jumped over this moment.
        return ends[index] + (moment - last) * _GAP // max(following_start - last, 1)

    def is_real_date(self, moment: int, now: int, real: int) -> bool:
        """Whether a date is in the distant past, or nearer to the real date than to the clock's, as in an archive."""
        return not (self._starts or [now])[0] - YEAR < moment < max(now + YEAR, (now + real) // 2)

    def make_stamp(self, moment: int, now: int, real: int) -> int:
        """The stamp to write for ``moment``. A real date stays as it is."""
        if moment not in self._originals and self.is_real_date(moment, now, real):
            if self.is_recent(moment) and moment <= real:
                # This is the real stamp of another file. Pinning it would change the time of that file too.
                return moment
            stamp = moment
        else:
            stamp = self.to_real(moment, now, real)
        if moment not in self._originals:
            while self._pins.get(stamp, moment) != moment:
                stamp += 1
            self._pins[stamp] = moment
            self._append_entry(_PIN, stamp, moment)
        return stamp

    def note_future(self, path: str, stamp: int, moment: int) -> None:
        """Record that a file has got ``stamp`` for ``moment``, which is in the future: see :meth:`restamp`."""
        _append_to(self._future_path, b"%d %d %s\0" % (moment, stamp, os.fsencode(path)))
        self._append_entry(_FUTURE, stamp, moment)

    def restamp(self, now: int) -> None:
        """Move the stamps whose moments have passed into the past, so that later files are newer on disk, too."""
        self.refresh()
        passed = {moment for moment in list(self._futures) if moment <= now}
        if not passed:
            return
        self._futures -= passed
        with suppress(OSError), open(self._future_path, "rb") as file:
            for moment, stamp, path in (entry.split(b" ", 2) for entry in file.read().split(b"\0")[:-1]):
                with suppress(OSError):
                    if int(moment) in passed and (found := os.stat(path)).st_mtime_ns == int(stamp):
                        self._originals.pop(int(moment), None)
                        new = self.make_stamp(int(moment), now, time.time_ns())
                        os.utime(path, ns=(new if found.st_atime_ns == int(stamp) else found.st_atime_ns, new))

    def _last_of(self, index: int) -> int:
        return self._starts[index] + ((self._ends[index] - self._ends[index - 1]) // _SHRINK if index else 0)

    def _start_of(self, index: int, now: int) -> int:
        return self._starts[index] if index < len(self._ends) else max(now, self._last_of(index - 1))

    def _append_entry(self, *entry: int) -> None:
        _append_to(self._path, _ENTRY.pack(entry[0], entry[1], min(entry[2], 2**63 - 1)))

    def _read_log(self) -> None:
        descriptor, offset = os.open(self._path, os.O_RDONLY), self._size
        try:
            data = os.pread(descriptor, (os.fstat(descriptor).st_size - offset) // _ENTRY.size * _ENTRY.size, offset)
        finally:
            os.close(descriptor)
        for kind, real, moment in _ENTRY.iter_unpack(data):
            start = max(moment, self._last_of(len(self._ends) - 1)) if self._ends else moment
            # Another thread may be adding the same entries.
            if offset == self._size:
                self._size += _ENTRY.size
                if kind == _PIN:
                    self._pins[real] = moment
                elif kind == _FUTURE:
                    self._futures.add(moment)
                else:
                    self._starts += [start]
                    self._ends += [max(real, *self._ends[-1:], 0)]
            offset += _ENTRY.size


def _append_to(path: str, data: bytes) -> None:
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
    except FileNotFoundError:
        # The instance has ended.
        return
    try:
        if (written := os.write(descriptor, data)) < len(data):
            # A part of an entry would shift all later ones.
            os.ftruncate(descriptor, os.fstat(descriptor).st_size - written)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), path)
    finally:
        os.close(descriptor)


def wait_for_later_stamps(path: str | int, real: int) -> None:
    """Wait until new files get stamps after the time ``real``. This touches our own file at ``path``."""
    while 0 <= real - _next_stamp(path) < 5 * _TICK:
        time.sleep(0.0003)


def _next_stamp(path: str | int) -> int:
    """A time that the stamp of no later file is below.

    From version 6.13 on, Linux gives an exact stamp to a file that is changed again after its stamp was read, and
    no later stamp of any file is smaller. Doing that to our file saves the wait for the coarse clock.
    """
    stamp = 0
    with suppress(OSError):
        for _ in range(2):
            os.utime(path)
            stamp = os.stat(path).st_mtime_ns
    # The stamps of a file server may be ahead of our clock.
    return max(read_file_clock(), stamp if stamp <= time.time_ns() else 0)


def read_file_clock() -> int:
    """The stamp that the kernel would give to a file now."""
    try:
        return time.clock_gettime_ns(_COARSE) if os.uname().sysname == "Linux" else time.time_ns()
    except OSError:
        return time.time_ns() - _TICK
