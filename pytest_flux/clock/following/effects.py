"""Decide whether a process may move time by itself while other processes follow the clock.

It may only as long as it does nothing that could wake another process. The patches report requests, sends, signals
and new programs. Files and pipes are written in C, so we ask the kernel for its count of writes. What remains, such
as closing a pipe, is covered by a second rule: the process must have made a wait of the same length before. In other
words, it must be polling.
"""

from __future__ import annotations

import math

from pytest_flux.system import process_table

_MOST_WAITS = 1000


def _count_writes() -> bytes:
    return process_table.read_file("self", "io").partition(b"syscw:")[2].partition(b"\n")[0]


class Effects:
    """Watches this process. Without ``/proc/self/io``, every wait counts as an effect."""

    def __init__(self) -> None:
        self._writes = b""
        self._waits: set[float] = set()

    def ignore_writes(self) -> None:
        """Forget the writes so far, because all processes have become idle since."""
        self._writes = _count_writes()

    def is_only_polling(self, length: float) -> bool:
        """Record the start of a wait of ``length`` microseconds. Return whether nothing has happened before it."""
        writes, before = _count_writes(), self._writes
        self._writes = writes
        if len(self._waits) > _MOST_WAITS:
            self._waits.clear()
        # A timeout that is computed from a deadline varies in its last digits.
        wait = length if length == math.inf else (length + 50) // 100
        is_repeated = wait in self._waits
        self._waits.add(wait)
        return is_repeated and bool(writes) and writes == before
