"""Let the function of a stand-in reach the real program of the same name.

The function's subprocesses inherit the test's PATH, so they find the stand-in, whose function would run again without
end. Their environment is that of the test's other subprocesses, but Linux lists the children of each thread.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from threading import get_native_id

from pytest_flux.clock.inspection.job_pipes import is_shell
from pytest_flux.environment.stand_ins.links import find_executable
from pytest_flux.system.process_table import parent_of, read_file
from pytest_flux.system.unpatched import os

_running: dict[int, frozenset[str]] = {}
"""For each thread that runs a function: the name of its stand-in, and those whose functions have led to the call."""


@contextmanager
def running_function(names: frozenset[str]) -> Iterator[None]:
    """In this block, the subprocesses of this thread get the real programs with these names."""
    thread = get_native_id()
    _running[thread] = names
    try:
        yield
    finally:
        del _running[thread]


def find_callers(pid: int) -> frozenset[str]:
    """Return the names of the stand-ins whose functions have started a process. A job has no such callers."""
    names_by_child = {
        int(child): names
        for thread, names in _running.copy().items()
        for child in read_file(f"{thread}/task/{thread}", "children").split()
    }
    while names_by_child and pid and not is_shell(pid):
        if pid in names_by_child:
            return names_by_child[pid]
        pid = parent_of(pid)
    return frozenset()


def find_real_program(name: str, environ: Mapping[str, str], cwd: str) -> str | None:
    """Return the first program with this name on PATH that is no stand-in."""
    if "/" in name:
        # Where this path leads to a stand-in, it has taken the place of the real file.
        return None
    for place in environ.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(cwd, place, name)
        if os.path.isfile(path) and os.access(path, os.X_OK) and find_executable(path) is None:
            return path
    return None
