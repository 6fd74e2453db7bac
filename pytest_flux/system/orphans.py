"""Find the background processes that keep a job running after its tasks have exited (Linux).

A job runs until its output is closed. The broker reads that output, and it adopts the processes that a task leaves,
so they no longer descend from the job's shell.
"""

from __future__ import annotations

from contextlib import suppress

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable


def find_orphans(shell: int) -> list[int]:
    """The orphans of jobs whose output the broker of ``shell`` reads; none if that process is no job shell."""
    if not process_table.has_proc() or process_table.name_of(shell) != "flux-shell":
        return []
    broker = process_table.parent_of(shell)
    try:
        outputs = _pipes_of(broker, os.listdir(f"/proc/{broker}/fd")) - _pipes_of(broker, "012")
    except OSError:
        return []
    writers = [pid for pid in process_table.children_finder()(broker) if _pipes_of(pid, "12") & outputs]
    return [pid for pid in writers if b"\0FLUX_JOB_ID=" in b"\0" + process_table.environment_of(pid)]


def _pipes_of(pid: int, descriptors: Iterable[str]) -> set[str]:
    files = []
    for descriptor in descriptors:
        with suppress(OSError):
            files.append(os.readlink(f"/proc/{pid}/fd/{descriptor}"))
    return {file for file in files if file.startswith("pipe:")}
