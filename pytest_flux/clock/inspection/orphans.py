"""Find the daemons of tools by their environment, because no tree of processes leads to them."""

from __future__ import annotations

from pytest_flux.environment import clock_socket, following
from pytest_flux.environment.ownership.of_instance import find_marked
from pytest_flux.environment.ownership.process import Process, kill_each, with_descendants
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os


def environment_marks(directory: str) -> tuple[bytes, bytes]:
    """The entries of an environment that invite to the block at ``directory``, and that lead to its instance."""
    path = os.path.splitext(directory)[0]
    return os.fsencode(f"{following.VARIABLE}={directory}\0"), os.fsencode(f"{clock_socket.VARIABLE}={path}\0")


def find_daemons(directory: str) -> list[Process]:
    """Return the orphans that tools have left after following the clock at ``directory``, and their descendants.

    Only those with the instance's environment count: a fixture may start a server of its own inside a block. The
    daemons of tests and fixtures are left to their teardown.
    """
    invitation, clock = environment_marks(directory)
    invited = [process.pid for process in find_marked([os.fsdecode(invitation)], [os.path.dirname(directory)])]
    orphans = {pid: process_table.environment_of(pid) for pid in invited if process_table.parent_of(pid) == 1}
    borrowed = os.fsencode(f"{clock_socket.BORROWED}=")
    return with_descendants([pid for pid, environ in orphans.items() if clock in environ and borrowed not in environ])


def kill_daemons(directory: str) -> None:
    """Kill the processes of :func:`find_daemons`."""
    kill_each(find_daemons(directory))
