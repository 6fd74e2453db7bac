"""Find the daemons of tools by their environment, because no tree of processes leads to them."""

from __future__ import annotations

from contextlib import suppress

from pytest_flux.system import clock_socket, following, process_table
from pytest_flux.system.unpatched import os, signal


def environment_marks(directory: str) -> tuple[bytes, bytes]:
    """The entries of an environment that invite to the block at ``directory``, and that lead to its instance."""
    path = os.path.splitext(directory)[0]
    return os.fsencode(f"{following.VARIABLE}={directory}\0"), os.fsencode(f"{clock_socket.VARIABLE}={path}\0")


def ancestors_of(pid: int) -> set[int]:
    """The ids of all ancestors of a process."""
    found: set[int] = set()
    while (pid := process_table.parent_of(pid)) and pid not in found:
        found.add(pid)
    return found


def kill_daemons(directory: str) -> None:
    """Kill the orphans that tools have left after following the clock at ``directory``, and their descendants.

    Only those with the instance's environment count: a fixture may start a server of its own inside a block.
    """
    invitation, clock = environment_marks(directory)
    invited = process_table.with_environment([invitation])
    found = [
        pid for pid in invited if process_table.parent_of(pid) == 1 and clock in process_table.environment_of(pid)
    ]
    kill_trees(found)


def kill_trees(found: list[int]) -> None:
    """Kill processes and their descendants."""
    children_of = process_table.children_finder()
    for pid in found:
        found += children_of(pid)
        with suppress(OSError):
            os.kill(pid, signal.SIGKILL)
