"""Count the polls of a loop, so that ``driving/crawl.py`` can say why time is slow.

Each thread counts its own, because the mover does not see the waits that end in a local jump.
"""

from __future__ import annotations

import struct

_LAYOUT = struct.Struct("4q?256p")
SIZE = _LAYOUT.size


class Polls:
    """The waits of one thread or script that have expired since the last shared event. Times are in microseconds."""

    def __init__(self) -> None:
        self.event = self.last = self.number = 0
        self.is_stretched = False
        self.place = ""
        """The file and the line of the loop, if it is in Python."""
        self._longest = self._longest_before = 0

    @property
    def length(self) -> int:
        """The longest of the recent waits. Many loops vary their interval, and begin with a different wait."""
        return max(self._longest, self._longest_before)

    def add(self, length: int, now: int, event: int) -> bool:
        """Record a wait that has expired. Return whether to update ``place``, which is too slow for every poll."""
        if event != self.event:
            self.event, self.number, self._longest = event, 0, 0
        self.number = number = self.number + 1
        self.last = now
        if has_doubled := not number & (number - 1):
            self._longest_before, self._longest = self._longest, 0
        if length > self._longest:
            self._longest = length
        return has_doubled

    def encode(self) -> bytes:
        """The form in which a member shares its polls. A long path loses its start."""
        place = self.place.encode(errors="replace")[-255:]
        return _LAYOUT.pack(self.event, self.last, self.number, self.length, self.is_stretched, place)

    @classmethod
    def decode(cls, data: bytes) -> Polls:
        """Undo :meth:`encode`."""
        polls = cls()
        polls.event, polls.last, polls.number, polls._longest, polls.is_stretched, place = _LAYOUT.unpack(data)
        polls.place = place.decode(errors="replace")
        return polls
