"""The child processes of the test that virtual time must wait for."""

from __future__ import annotations

import sys

from pytest_flux.simtime import activity
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os


class Programs:
    """The children that are started or waited for within ``follow()``, and earlier ones that use the instance.

    Other earlier children are usually servers of the test's fixtures. An idle server waits for something that we
    cannot see, so watching it would keep time from ever jumping.
    """

    def __init__(self, uri: str) -> None:
        # The mark matches FLUX_URI, and the variable that a guest has instead.
        children, mark = process_table.children() - process_table.own_servers, os.fsencode(f"_URI={uri}\0")
        self._ignored = {pid for pid in children if mark not in process_table.environment_of(pid)}
        self.may_exist = self._ignored != children
        """False if there are certainly no such children, so that nobody needs to list them."""
        self._passive: set[int] = set()
        self.read: set[int] = set()
        """The children whose output the test is reading to its end."""

    def add(self, pid: int = 0) -> None:
        """Record that a child is about to be started, or that the test waits for the child ``pid``."""
        self._ignored.discard(pid)
        self.may_exist = True

    def pids(self) -> list[int]:
        """The process ids of the children."""
        return sorted(process_table.children() - self._ignored - process_table.own_servers) if self.may_exist else []

    @property
    def has_orphans(self) -> bool:
        """Whether the test waits for the output of a child that has exited, and so for its background processes."""
        return any(map(process_table.has_exited, list(self.read)))

    def recheck(self, pid: int) -> bool:
        """Look at a process that the broker has found waiting. Return whether it only waits for a lock or a file.

        Many systems only let a process's ancestors see whether its wait for a lock has a timeout. That matters for
        the idle workers of a process pool.
        """
        if pid in self._passive or not activity.is_passive(pid, sees_input=True):
            return False
        self._passive.add(pid)
        return True

    def passive(self) -> list[int]:
        """The processes that the broker may treat as resting while they are blocked."""
        self._passive = {pid for pid in self._passive if activity.is_passive(pid, sees_input=True)}
        # The fork server of multiprocessing only ever waits for this process.
        server = getattr(sys.modules.get("multiprocessing.forkserver"), "_forkserver", None)
        pid = getattr(server, "_forkserver_pid", None)
        return [*self._passive, pid] if pid else [*self._passive]
