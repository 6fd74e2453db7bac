"""Find the background processes that keep a job running after its tasks have exited (Linux).

A job runs until its output is closed. The broker reads that output, and it adopts the processes that a task leaves,
so they no longer descend from the job's shell.
"""

from __future__ import annotations

from pytest_flux.system import process_table
from pytest_flux.system.process_table import open_files


def find_orphans(shell: int) -> list[int]:
    """The orphans of jobs whose output the broker of ``shell`` reads; none if that process is no job shell."""
    if not process_table.has_proc() or process_table.name_of(shell) != "flux-shell":
        return []
    broker = process_table.parent_of(shell)
    outputs = {file for file in open_files(broker) - open_files(broker, "012") if file.startswith("pipe:")}
    writers = [pid for pid in process_table.children_finder()(broker) if open_files(pid, "12") & outputs]
    return [pid for pid in writers if b"\0FLUX_JOB_ID=" in b"\0" + process_table.environment_of(pid)]
