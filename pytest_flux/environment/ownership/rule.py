"""The rule by which a process belongs to a test, a fixture or a call of ``run()``.

Their programs may become orphans, so the process tree alone does not find them. Instead, they inherit a *mark* in
their environment. But a mark alone proves nothing, because environments also travel in messages: with a job to
another instance, or with a task to a pool or a server.

So the topmost process of a tree decides for the whole tree. That is a child of the *starter* (the Python process that
hands out the mark), or an orphan. If it lacks the mark, or serves a pool of the starter, everything below it is left
alone. Only the owner's own instances are searched further.

A program that changes its title overwrites its environment. It keeps the mark only if the starter has recorded that
it gave it one, or if it is a fork of such a program.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from pytest_flux.environment.ownership.paths import belongs_to
from pytest_flux.environment.ownership.process import Process, identify
from pytest_flux.protocol import job_directory
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

STARTED_BY = "PYTEST_FLUX_STARTED_BY"
"""The mark of tests and fixtures: ``PID-TOKEN``, or only the starter's ``PID`` if no teardown ends the program."""

INSIDE = "inside"
"""The place of a process that runs in one of the owner's instances, such as the daemon of a job."""
BESIDE = "beside"
"""The place of a program that the owner has started outside its instances."""

# These libraries start workers and helpers on first use, and may keep them for the life of the interpreter. Workers
# that are merely forked need no entry: the system shows the starter's original environment for them.
_OF_POOLS = (b"from multiprocessing.", b"from multiprocess.", b"from billiard.", b"loky.backend.")


class Owner:
    """The owner of the processes that have an environment entry which starts with one of ``marks``.

    ``starter`` defaults to this process.
    """

    def __init__(self, marks: Iterable[str], rundirs: Iterable[str] = (), starter: int | None = None) -> None:
        self._marks = [os.fsencode(f"\0{mark}") for mark in marks]
        self._rundirs = set(rundirs)
        self._fronts: set[Process] = set()
        self._children: set[Process] = set()
        self._starter = starter or os.getpid()

    def add_instance(self, rundir: str, front: int) -> None:
        """Record that the owner uses an instance, whose processes are the descendants of ``front``."""
        self._rundirs.add(rundir)
        self._fronts.add(identify(front))

    def add_child(self, pid: int) -> None:
        """Record that the starter has just started a program with one of the marks."""
        if not _serves_pool(pid):
            self._children.add(identify(pid))

    def has_marked(self, pid: int) -> bool:
        """Whether a process has one of the marks, or has overwritten it with its title."""
        environment = b"\0" + process_table.environment_of(pid)
        if any(mark in environment for mark in self._marks):
            return True
        # An environment that is too small for a mark has been replaced, as by `env -i`.
        if not self._children or len(environment) <= min(map(len, self._marks)) or not _is_overwritten(environment):
            return False
        # A fork has the memory of its parent, while a new program has an environment of another size.
        parent = process_table.parent_of(pid)
        is_fork = len(b"\0" + process_table.environment_of(parent)) == len(environment) and parent != self._starter
        return identify(pid) in self._children or (is_fork and self.has_marked(parent))

    def find(self, ignored: Container[int] = ()) -> dict[Process, str]:
        """Return the owner's processes, each with its place."""
        marked = [identify(pid) for pid in process_table.process_ids() if pid not in ignored and self.has_marked(pid)]
        return {process: place for process in marked if (place := self.place_of(process.pid))}

    def place_of(self, pid: int) -> str | None:
        """Return INSIDE or BESIDE for a process of this owner, and None for any other."""
        line = lineage(pid, self._starter)
        if not line or not self.has_marked(pid):
            return None
        if self._fronts.intersection(map(identify, line)) or self._names_own_instance(self._job_of(pid)):
            return INSIDE
        top = line[-1]
        parent = process_table.parent_of(top)
        is_foreign = _serves_pool(top) if parent == self._starter else self._is_of_other_instance(top, parent)
        return BESIDE if self.has_marked(top) and not is_foreign else None

    def _is_of_other_instance(self, orphan: int, parent: int) -> bool:
        if self._job_of(orphan):
            return True
        # The broker of an enclosing instance adopts our orphans, but also has children of its own: `flux exec`.
        uri = variable_of(orphan, "FLUX_URI")
        return is_part_of_flux(parent) and bool(uri) and not self._names_own_instance(uri)

    def _job_of(self, pid: int) -> str:
        """The directory of the job in which a process runs, unless the starter itself runs in that job."""
        directory = variable_of(pid, "FLUX_JOB_TMPDIR")
        # A test may set the variable itself, to imitate a job.
        is_of_shell = os.path.basename(directory).startswith(job_directory.PREFIX)
        return directory if is_of_shell and directory != variable_of(self._starter, "FLUX_JOB_TMPDIR") else ""

    def _names_own_instance(self, path: str) -> bool:
        return any(belongs_to(path, rundir) for rundir in self._rundirs)


def lineage(pid: int, starter: int) -> list[int]:
    """Return a process and its ancestors, up to a child of ``starter`` or of a process that may adopt its orphans."""
    above = {0, 1, starter, *process_table.ancestors_of(starter)}
    line: list[int] = []
    while pid not in above and pid not in line:
        line.append(pid)
        pid = process_table.parent_of(pid)
    # The child of an exiting process is about to become an orphan.
    while len(line) > 1 and is_exiting(line[-1]):
        line.pop()
    return line


def variable_of(pid: int, name: str) -> str:
    """The value that an environment variable had at the start of a process; empty if there was none."""
    rest = (b"\0" + process_table.environment_of(pid)).partition(os.fsencode(f"\0{name}="))[2]
    return os.fsdecode(rest.partition(b"\0")[0])


def is_exiting(pid: int) -> bool:
    """Whether a process is gone or has released its memory, which it does before it closes its pipes."""
    return not process_table.environment_of(pid) and not process_table.command_of(pid)


def is_part_of_flux(pid: int) -> bool:
    """Whether a process is the supervisor, a broker or a job shell of some instance."""
    return process_table.name_of(pid).startswith(("flux-supervisor", "flux-broker", "flux-shell"))


def _is_overwritten(environment: bytes) -> bool:
    """Whether an environment has the padding of a title, which consists of NULs or spaces, instead of variables."""
    return any(b"=" not in entry for entry in environment.split(b"\0")[1:-1])


def _serves_pool(pid: int) -> bool:
    command = process_table.command_of(pid)
    return any(name in command for name in _OF_POOLS)
