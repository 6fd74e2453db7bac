"""Keep the list of stand-ins for job shells up to date. ``environment/stand_ins/shell_list.py`` describes the file.

Jobs can outlive the list, or run on another host, and their shells load code from the directories that it names. So
the name in their environment is random, and appears only in a private directory. Another user may create a directory
of the same name once ours is gone, but cannot know the name of the file.

Programs outside jobs read no list. Their PATH names a directory beside it, which has a link to each stand-in.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux import _host
from pytest_flux.environment.child_environment import LATE_PREFIX, SHELL_RC_PATH, entries
from pytest_flux.environment.stand_ins import shell_list
from pytest_flux.system.unpatched import _thread, open, os, tempfile

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun

# A restart of our own brokers changes only the rundir in open blocks of environ(), so the name must stay the same.
_SUFFIX_FOR_OWN = f"-{os.urandom(8).hex()}"


class Listing:
    """The list of the stand-ins of one ``StandInsAndFaults``. Without stand-ins, there is no file."""

    def __init__(self) -> None:
        # Other workers and other users of an instance have their own lists.
        self._suffix = f"-{os.urandom(8).hex()}"
        self._lines: dict[object, bytes] = {}
        self._written: list[str] = []
        # For each link, the executables that have its name, the newest last.
        self._links: dict[str, list[str]] = {}
        self._links_of: dict[str, list[str]] = {}
        self._lock = _thread.allocate_lock()

    def path(self, run: BrokerRun) -> str | None:
        """The file that environments name; None if there is no private directory for it."""
        if run.engine() is not None:
            return shell_list.path_in(run.rundir) + (self._suffix if run.pid is None else _SUFFIX_FOR_OWN)
        # The instance was not started for tests, so its rundir is not ours.
        directory = _host.current().stand_in_directory()
        return None if directory is None else f"{directory}/{shell_list.NAME}{self._suffix}"

    def add_to(self, environ: MutableMapping[str, str], run: BrokerRun) -> None:
        """Make the job shells read the list for the jobs that have this environment."""
        if (path := self.path(run)) is None:
            environ.pop(shell_list.VARIABLE, None)
            return
        environ[shell_list.VARIABLE] = path
        places = entries(environ, SHELL_RC_PATH)
        if run.engine() != "embedded" and shell_list.SHELL_RC not in places:
            environ[SHELL_RC_PATH] = os.pathsep.join([*places, shell_list.SHELL_RC])

    def late_directory(self, run: BrokerRun, owner: str = "") -> str | None:
        """The directory for the links, which exists only while it has one. Each ``owner`` has its own."""
        if (path := self.path(run)) is None or os.pathsep in path:
            return None
        return f"{os.path.dirname(path)}/{LATE_PREFIX}{path.rpartition('-')[2]}{owner}"

    def link(self, executable: str, run: BrokerRun, owners: list[str]) -> None:
        """Offer a stand-in to the programs whose environment was copied before it existed."""
        with self._lock:
            for directory in filter(None, (self.late_directory(run, owner) for owner in owners or [""])):
                link = f"{os.path.realpath(directory)}/{os.path.basename(executable)}"
                self._links.setdefault(link, []).append(executable)
                self._links_of.setdefault(executable, []).append(link)
                self._update_link(link)

    def unlink(self, executable: str) -> None:
        """Undo :meth:`link`. An older stand-in of the same name takes its place."""
        with self._lock:
            for link in self._links_of.pop(executable, ()):
                self._links[link].remove(executable)
                self._update_link(link)

    def _update_link(self, link: str) -> None:
        directory = os.path.dirname(link)
        # The disk may be full, or the directory still in use.
        with suppress(OSError):
            if self._links[link]:
                with suppress(FileExistsError):
                    os.mkdir(directory, 0o700)
                # The real program must not run even for a moment.
                os.symlink(self._links[link][-1], f"{directory}/.new")
                os.replace(f"{directory}/.new", link)
            else:
                del self._links[link]
                os.unlink(link)
                os.rmdir(directory)

    def put(self, program: object, line: bytes, run: BrokerRun) -> None:
        """Add or replace the line of a stand-in."""
        # The job shells of our own brokers also find a copy without the help of the environment.
        paths = [self.path(run), None if run.pid is None else shell_list.path_in(run.rundir)]
        with self._lock:
            self._lines[program] = line
            # The link to a long rundir may be gone by the time that we clean up.
            self._written = [os.path.realpath(path) for path in paths if path is not None]
            self._write()

    def remove(self, program: object) -> None:
        """Remove the line of a stand-in, if it has one."""
        with self._lock:
            if self._lines.pop(program, None):
                self._write()

    def _write(self) -> None:
        for path in self._written:
            # If the disk is full, new environments still have the stand-in, and other jobs get a notice.
            with suppress(OSError):
                if self._lines:
                    _replace(path, b"".join(reversed(self._lines.values())))
                else:
                    os.unlink(path)


def _replace(path: str, data: bytes) -> None:
    """A job shell may read the file at any moment."""
    descriptor, draft = tempfile.mkstemp(prefix=f"{shell_list.NAME}.", dir=os.path.dirname(path))
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
        os.replace(draft, path)
    except BaseException:
        os.unlink(draft)
        raise
