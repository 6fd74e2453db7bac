"""The child processes of the test that virtual time must wait for."""

from __future__ import annotations

import sys

from pytest_flux.clock.holds import Hold
from pytest_flux.clock.inspection.activity import find_passive
from pytest_flux.environment.environ_changes import IMPLICIT
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os


def find_runnable(programs: list[int], *, with_descendants: bool) -> int:
    """The id of a process that is using or waiting for a CPU; 0 if there is none, or without /proc."""
    if with_descendants and process_table.has_proc():
        programs = [each for pid in programs for each in (pid, *process_table.descendants(pid))]
    return next(filter(process_table.is_runnable, programs), 0)


class Programs:
    """The children that are started or waited for within ``follow()``, and earlier ones that use the instance.

    Other earlier children are usually servers of the test's fixtures. An idle server waits for something that we
    cannot see, so watching it would keep time from ever jumping. A child that has only inherited the instance from
    its test may be either, so it holds time only while it works.
    """

    def __init__(self, uri: str) -> None:
        # The mark matches FLUX_URI, and the variable that a guest has instead.
        children, mark = process_table.children() - process_table.own_servers, os.fsencode(f"_URI={uri}\0")
        environments = {pid: process_table.environment_of(pid) for pid in children}
        self._ignored = {pid for pid in children if mark not in environments[pid]}
        self._maybe_servers = {pid for pid in children - self._ignored if IMPLICIT.encode() in environments[pid]}
        self.may_exist = self._ignored != children
        """False if there are certainly no such children, so that listing them can be skipped."""
        self._passive: list[int] = []
        self.read: set[int] = set()
        """The children whose output the test is reading to its end."""

    def add(self, pid: int = 0) -> None:
        """Record that a child is about to be started, or that the test waits for the child ``pid``."""
        self._ignored.discard(pid)
        self._maybe_servers.discard(pid)
        self.may_exist = True

    def pids(self) -> list[int]:
        """The process ids of the children."""
        return sorted(process_table.children() - self._ignored - process_table.own_servers) if self.may_exist else []

    @property
    def has_orphans(self) -> bool:
        """Whether the test waits for the output of a child that has exited, and so for its background processes."""
        return any(map(process_table.has_exited, list(self.read)))

    def passive(self, holds: list[Hold]) -> list[int]:
        """The processes that hold nothing while they are blocked, given the ``holds`` of the last look."""
        self._passive = find_passive(self._passive, holds, sees_input=True)
        # The fork server of multiprocessing only ever waits for this process.
        server = getattr(sys.modules.get("multiprocessing.forkserver"), "_forkserver", None)
        pid = getattr(server, "_forkserver_pid", None)
        idle = [each for root in list(self._maybe_servers) for each in (root, *process_table.descendants(root))]
        return [*self._passive, *idle, pid] if pid else [*self._passive, *idle]
