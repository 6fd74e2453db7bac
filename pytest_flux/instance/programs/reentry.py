"""Let a stand-in reach the real program of the same name, from its function or through ``exec=``.

The programs that they start inherit PATH, so they find the stand-in, which would run again without end. We recognize
them by their ancestors, because jobs would inherit a mark in the environment. A function's subprocesses are children
of the test's process like any others, but Linux lists the children of each thread.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from threading import get_native_id

from pytest_flux.clock.inspection.job_pipes import is_shell
from pytest_flux.environment.stand_ins.links import find_executable, starts_stand_in
from pytest_flux.system.process_table import parent_of, read_file, read_status
from pytest_flux.system.unpatched import os

_START_TICKS = 19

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
    if names_by_child:
        for each in _lineage(pid):
            if each in names_by_child:
                return names_by_child[each]
    return frozenset()


class Executed:
    """The processes of one stand-in that have become another program."""

    def __init__(self) -> None:
        self._starts: dict[int, list[bytes]] = {}

    def add(self, pid: int) -> None:
        """Record a process."""
        self._starts[pid] = _start_of(pid)

    def includes(self, pid: int) -> bool:
        """Whether a process is one of them, or a descendant. The jobs that they submit are not."""
        if not self._starts:
            return False
        return any(each in self._starts and self._starts[each] == _start_of(each) for each in _lineage(pid))


def _start_of(pid: int) -> list[bytes]:
    """What tells a process from a later one with the same id. Unlike ``start_time()``, it ignores the wall clock."""
    return read_status(pid)[_START_TICKS : _START_TICKS + 1]


def _lineage(pid: int) -> Iterator[int]:
    """A process and its ancestors within the same job."""
    while pid and not is_shell(pid):
        yield pid
        pid = parent_of(pid)


def list_paths(program: str, environ: Mapping[str, str], cwd: str, *, skips_stand_ins: bool) -> list[str]:
    """The paths at which execvp(3) looks for a program. In a sandbox, only the task can tell which of them exist."""
    if "/" in program:
        # Where a path leads to a stand-in, that has taken the place of the real file.
        return [] if skips_stand_ins else [program]
    paths = [os.path.join(place, program) for place in environ.get("PATH", os.defpath).split(os.pathsep)]
    return [path for path in paths if not (skips_stand_ins and find_executable(os.path.join(cwd, path)))]


def has_real_program(name: str, environ: Mapping[str, str], cwd: str) -> bool:
    """Whether PATH has a program with this name that is no stand-in."""
    paths = (os.path.join(cwd, each) for each in list_paths(name, environ, cwd, skips_stand_ins=True))
    return any(os.path.isfile(path) and os.access(path, os.X_OK) for path in paths)


def check_not_itself(name: str, program: str, cwd: str) -> None:
    """Raise ValueError if the stand-in for a path would execute that path."""
    if "/" in name and starts_stand_in(program, name, cwd):
        problem = f"exec= names {program!r}, but a stand-in for a path cannot execute itself"
        raise ValueError(f"program({name!r}): {problem}; name a copy of the real program at another path")
