"""Tell a client that is on its way to a racy request from one that has paused.

A race window must stay open for the first, even on a loaded machine. It must close for the second: after ``sleep 1``,
flux-core has long taken the step. In a shell script, each request comes from a new process, so when a client exits,
the process that started it takes its place.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from pytest_flux.system.process_table import children_finder, has_exited, has_proc, is_runnable, parent_of, read_file

PAUSE = 0.05
"""A client that has slept for this many seconds has paused. flux-core starts a job in about this time."""

_GENERATIONS = 4
"""The client and its ancestors: enough for ``id=$(timeout 9 flux submit ...)``."""


class LatestClient:
    """The process that made the latest request. ``pid`` is 0 if it is not on this rank."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.pid = 0
        self._lineage: list[int] = []
        self._last_active = now()

    def note_request(self, pid: int) -> None:
        """Record a request of process ``pid``."""
        self._last_active = self._now()
        if pid == self.pid:
            return
        self.pid, self._lineage = pid, []
        while pid > 1 and len(self._lineage) < _GENERATIONS:
            self._lineage.append(pid)
            pid = parent_of(pid)

    def has_paused(self) -> bool:
        """Whether every call for PAUSE seconds has found the client asleep. False if it cannot be observed."""
        alive = next((pid for pid in self._lineage if not has_exited(pid)), None)
        if alive is None or not has_proc() or _is_tree_runnable(alive):
            self._last_active = self._now()
            return False
        return self._now() - self._last_active >= PAUSE


def starts_quickly(pid: int) -> bool:
    """Whether a process runs `flux job`. flux-core's other job commands, and Python, start too slowly for a race."""
    return b"\0job\0" in read_file(pid, "cmdline")


def _is_tree_runnable(root: int) -> bool:
    """Whether a process or one of its descendants is runnable, apart from this broker and its jobs."""
    children_of = children_finder()
    tree = [root]
    for pid in tree:
        if pid != os.getpid():
            if is_runnable(pid):
                return True
            tree += children_of(pid)
    return False
