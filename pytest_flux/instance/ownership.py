"""Mark each run directory with its owner. `--flux-sweep` reads these marks to find what a crash has left behind."""

from __future__ import annotations

import json

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import open, time

MARKER = ".pytest-flux"
"""The name of the file that marks a run directory."""


def mark(rundir: str, pid: int, *, kept: bool) -> None:
    """Write the owner of a run directory, and whether the directory is ``kept``, into a file in the directory.

    The owner is the front process of the session, with the process id ``pid``.
    """
    created = process_table.start_time(pid)
    if created is None:
        return
    try:
        with open(f"{rundir}/{MARKER}", "w", encoding="utf-8") as file:
            json.dump({"pid": pid, "created": created, "rundir": rundir, "kept": kept}, file)
    except OSError:
        # The session has ended and removed its directory.
        return


def is_running(pid: int, created: float) -> bool:
    """Whether the process with this id and creation time (seconds since 1970) is still running."""
    started = process_table.start_time(pid)
    return started is not None and abs(started - created) < 1 and not process_table.has_exited(pid)


def wait_for_end(pid: int, created: float, limit: float) -> bool:
    """Wait until a process has ended. Return False if it has not ended within ``limit`` seconds.

    A zombie counts as ended: in many containers, init never reaps zombies, so they would stay for ever.
    """
    deadline, pause = time.monotonic() + limit, 0.001
    while is_running(pid, created):
        if time.monotonic() > deadline:
            return False
        time.sleep(pause)
        pause = min(2 * pause, 0.03)
    return True
