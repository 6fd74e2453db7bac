"""Inspect the pipes between a broker and its tasks to find out why a job shell is waiting (Linux)."""

from __future__ import annotations

from pytest_flux.system import process_table
from pytest_flux.system.process_table import open_files


def find_orphans(shell: int) -> list[int]:
    """The orphans of jobs whose output the broker of ``shell`` reads; none if that process is not a job shell.

    A job runs until its output is closed. The broker reads that output. The processes that a task leaves are
    adopted by that broker or, in a nested instance, by one of its ancestors.
    """
    # The shell may exit at any moment, and then has no parent.
    if not is_shell(shell) or not (broker := process_table.parent_of(shell)):
        return []
    pipes = _pipes_of(broker)
    children_of, adopter, writers = process_table.children_finder(), broker, []
    while adopter == broker or process_table.name_of(adopter).startswith("flux-"):
        # A shell keeps a copy of the output that it redirects, so any descriptor may hold it open.
        others = [pid for pid in children_of(adopter) if not process_table.name_of(pid).startswith("flux-")]
        writers += [pid for pid in others if open_files(pid) & pipes or _has_pmi_socket(pid)]
        adopter = process_table.parent_of(adopter)
    return [pid for pid in writers if b"\0FLUX_JOB_ID=" in b"\0" + process_table.environment_of(pid)]


def _has_pmi_socket(pid: int) -> bool:
    """Whether a process still has the PMI socket of a task. That keeps the job running, as its output does."""
    number = (b"\0" + process_table.environment_of(pid)).partition(b"\0PMI_FD=")[2].partition(b"\0")[0]
    return number.isdigit() and any(file.startswith("socket:") for file in open_files(pid, [number.decode()]))


def awaits_job_input(shell: int) -> bool:
    """Whether ``shell`` is a job shell below which a process waits for the job's input, and so for the instance."""
    if not is_shell(shell):
        return False
    children_of = process_table.children_finder()
    pipes, below = _pipes_of(process_table.parent_of(shell)), children_of(shell)
    for pid in below:
        if b"pipe_read" in process_table.read_file(pid, "wchan") and file_in_use(pid) & pipes:
            return True
        below += children_of(pid)
    return False


def file_in_use(pid: int) -> set[str]:
    """The file that a process is blocked on. We assume its standard input if we may not see the system call."""
    descriptor = process_table.read_file(pid, "syscall").split()[1:2] or [b"0"]
    return open_files(pid, [str(int(descriptor[0], 16))])


def is_shell(pid: int) -> bool:
    """Whether a process is a job shell."""
    return process_table.has_proc() and process_table.name_of(pid) == "flux-shell"


def _pipes_of(broker: int) -> set[str]:
    return {file for file in open_files(broker) - open_files(broker, "012") if file.startswith("pipe:")}
