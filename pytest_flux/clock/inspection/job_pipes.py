"""Inspect the streams between a broker and its tasks to find out why a job shell is waiting (Linux)."""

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
    children_of, adopter, writers = process_table.children_finder(), broker, []
    while adopter == broker or process_table.name_of(adopter).startswith("flux-"):
        others = [pid for pid in children_of(adopter) if not process_table.name_of(pid).startswith("flux-")]
        writers += [pid for pid in others if _has_job_socket(pid)]
        adopter = process_table.parent_of(adopter)
    return [pid for pid in writers if b"\0FLUX_JOB_ID=" in b"\0" + process_table.environment_of(pid)]


def _has_job_socket(pid: int) -> bool:
    """Whether a process still has the output or the PMI socket of a task. Either keeps the job running."""
    # /proc does not show the peer of a socket, so we go by the numbers of the descriptors.
    number = (b"\0" + process_table.environment_of(pid)).partition(b"\0PMI_FD=")[2].partition(b"\0")[0]
    descriptors = ["1", "2", number.decode()] if number.isdigit() else ["1", "2"]
    return any(file.startswith("socket:") for file in open_files(pid, descriptors))


def awaits_job_input(shell: int) -> bool:
    """Whether ``shell`` is a job shell below which a process waits for the job's input, and so for the instance."""
    return is_shell(shell) and any(map(reads_input_from_broker, process_table.descendants(shell)))


def reads_input_from_broker(pid: int) -> bool:
    """Whether a process is blocked on the socket that is the standard input of its task, or of its `flux exec`."""
    if b"unix_stream" not in process_table.read_file(pid, "wchan"):
        return False
    file = file_in_use(pid)
    while file and (parent := process_table.parent_of(pid)):
        if process_table.name_of(parent).startswith(("flux-shell", "flux-broker")) and file == open_files(pid, "0"):
            return True
        pid = parent
    return False


def file_in_use(pid: int) -> set[str]:
    """The file that a process is blocked on. We assume its standard input if we may not see the system call."""
    descriptor = process_table.read_file(pid, "syscall").split()[1:2] or [b"0"]
    return open_files(pid, [str(int(descriptor[0], 16))])


def is_shell(pid: int) -> bool:
    """Whether a process is a job shell."""
    return process_table.has_proc() and process_table.name_of(pid) == "flux-shell"
