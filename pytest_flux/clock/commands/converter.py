"""Convert the times of files in a command, which asks the instance for the present time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.clock.following.file_times import YEAR, FileTimes
from pytest_flux.environment import clock_socket, following
from pytest_flux.environment.clock_socket import read_clock
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.clock.following.protected_files import ProtectedFiles

SECOND = 1_000_000_000


class Converter:
    """Converts the times of files at the present moment. Raises LookupError if there is no clock."""

    def __init__(self) -> None:
        now = read_clock(clock_socket.FOR_FILES)
        if now is None:
            raise LookupError("no clock")
        self.now, self.real = now, time.time_ns()
        self.directory = following.directory_of(os.environ[clock_socket.VARIABLE])
        self._times = FileTimes(self.directory)
        self._times.refresh()

    def to_virtual(self, stamp: int) -> int:
        """See FileTimes."""
        return self._times.to_virtual(stamp, self.now, self.real)

    def to_real(self, moment: int) -> int:
        """See FileTimes."""
        return self._times.to_real(moment, self.now, self.real)

    @property
    def last_virtual_stamp(self) -> int | None:
        """Stamps up to this one are virtual times already, as from an archive. None if we cannot tell them apart."""
        return (self.now + self.real) // 2 if self.real - self.now > YEAR else None

    def is_ambiguous(self, stamp: int) -> bool:
        """See FileTimes."""
        return self._times.is_ambiguous(stamp, self.now, self.real)

    def is_real_date(self, moment: int) -> bool:
        """See FileTimes."""
        return self._times.is_real_date(moment, self.now, self.real)

    def protected_files(self) -> ProtectedFiles:
        """The files that the test must not lose to virtual time."""
        from pytest_flux.clock.following.protected_files import ProtectedFiles

        return ProtectedFiles(self.directory, self._times.start)

    def make_stamp(self, moment: int, paths: list[str]) -> int:
        """The stamp that ``paths`` are about to get for ``moment``."""
        stamp = self._times.make_stamp(moment, self.now, self.real)
        if moment > self.now:
            for path in paths:
                self._times.note_future(os.path.abspath(path), stamp, moment)
        return stamp
