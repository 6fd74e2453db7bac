"""Record which session owns a run directory, so that a later run can tell whether the directory is abandoned.

A process id means something only in one process table, but hosts and containers may share a TMPDIR. And the date at
which a process started moves whenever the system clock is stepped. So we record the process table, and the start in
clock ticks since boot.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from pytest_flux.environment.ownership import process
from pytest_flux.system import process_table
from pytest_flux.system.directories import is_local
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import open, os, time

MARKER = ".pytest-flux"
"""The name of the file that marks a run directory."""


class Owner(NamedTuple):
    """The front process of a session. ``created`` is its start in seconds since 1970, ``ticks`` in ticks since boot.

    ``host``, ``boot`` and ``namespaces`` identify its process table. A kept directory may have only ``pid`` and
    ``created``; the other facts are then empty.
    """

    pid: int
    created: float
    ticks: str = ""
    host: str = ""
    boot: str = ""
    namespaces: str = ""

    def is_running(self) -> bool:
        """Whether ``pid`` is still this process, so that we may signal it.

        A zombie counts as ended: in many containers, init never reaps zombies, so they would stay for ever.
        """
        now = identify(self.pid)
        if self.host and not self._shares_table(now):
            return False
        is_same = now.ticks == self.ticks if self.ticks else abs(now.created - self.created) < 1
        return is_same and not process_table.has_exited(self.pid)

    def wait_for_end(self, limit: float) -> bool:
        """Wait until the process has ended. Return False if it has not ended within ``limit`` seconds."""
        deadline, pause = time.monotonic() + limit, 0.001
        while self.is_running():
            if time.monotonic() > deadline:
                return False
            time.sleep(pause)
            pause = min(2 * pause, 0.03)
        return True

    def reason_to_spare(self, rundir: str) -> str:
        """Explain why the session may still be using ``rundir``; '' if it has provably ended."""
        here = identify(os.getpid())
        if not here.created:
            return "cannot be checked without /proc"
        if self.is_running():
            return f"in use by process {self.pid}"
        if self._shares_table(here):
            return ""
        if self.host and self.host != here.host:
            return f"belongs to host {self.host}; sweep there"
        if is_served(f"{rundir}/start"):
            return "in use by a running instance"
        if self.host and (self.boot == here.boot or self.created > process_table.boot_time()):
            return "belongs to another container; sweep there"
        if not self.host and b"flux" in process_table.command_of(self.pid):
            # Its date differs from the recorded one, but the clock may have been stepped.
            return f"may be in use by process {self.pid}"
        # The record names no host, or is older than our boot. Host names need not be unique.
        return "" if is_local(rundir) else "may be in use on another host that shares this file system"

    def _shares_table(self, other: Owner) -> bool:
        # A host can be renamed while it runs, so its name counts only where there is no boot id.
        return (self.boot or self.host, self.namespaces) == (other.boot or other.host, other.namespaces)


def identify(pid: int) -> Owner:
    """Describe a process of our own process table. If it is gone, ``created`` is 0."""
    namespaces = []
    for kind in ("pid", "time"):
        with contextlib.suppress(OSError):
            namespaces.append(os.readlink(f"/proc/self/ns/{kind}"))
    return Owner(
        pid,
        created=process_table.start_time(pid) or 0.0,
        ticks=str(process.identify(pid).started),
        host=os.uname().nodename,
        boot=process_table.read_file("sys", "kernel/random/boot_id").decode().strip(),
        namespaces=" ".join(namespaces),
    )


def decode_owner(values: Mapping[str, Any]) -> Owner:
    """The owner that a marker file records. Raises KeyError, TypeError or ValueError."""
    optional = (str(values.get(name, "")) for name in Owner._fields[2:])
    return Owner(int(values["pid"]), float(values["created"]), *optional)


def record_owner(rundir: str, pid: int, *, kept: bool) -> None:
    """Write the owner of a run directory, and whether the directory is ``kept``, into a file in the directory."""
    owner = identify(pid)
    if not owner.created:
        return
    try:
        with open(f"{rundir}/{MARKER}", "w", encoding="utf-8") as file:
            json.dump({**owner._asdict(), "rundir": rundir, "kept": kept}, file)
    except OSError:
        # The session has ended and removed its directory.
        return
