"""One `flux` command for all embedded instances of a pytest run.

Tools remember ``shutil.which("flux")``, but the command in a run directory is removed with its instance. So brokers
put this command on PATH instead of their own. Like an installed `flux`, it takes the instance, and with it the role
and the clock, from its environment. ``embedded/commands/run_wide.py`` handles the two exceptions.

A file in our package would need no cleanup, but could not name the Python to run, and a shell in between would
change the environment of jobs.

Stand-ins must outlive a run directory too, so they share the cleanup of the command (``programs/directory.py``).

The instances of ``start()``, ``--flux-shared`` and ``--flux-keep-alive``, and a test's second guest instance, each
have their own command, which is removed when they stop. If its environment was cleared, the shared command connects
to an instance with ``role="guest"``, as it would to a system instance: the one that the test is inside, or else the
most recently used one.
"""

from __future__ import annotations

import re
import sys
from contextlib import suppress

from pytest_flux.embedded.flux_script import install_script, program_for
from pytest_flux.environment.login_node import SYSTEM_URI
from pytest_flux.environment.temporary_rundir import MAX_RUNDIR
from pytest_flux.instance.rundir_owner import record_owner
from pytest_flux.launcher import forkserver
from pytest_flux.launcher.directories.rundir import Rundir, remove_leftovers
from pytest_flux.launcher.sweeper import Sweeper
from pytest_flux.system.unpatched import _thread, os, tempfile

PREFIX = "pytest-flux-bin-"
"""The start of the name of the directory that contains ``bin/flux``."""

_STAND_INS = "programs"


def is_of_stand_in(path: str) -> bool:
    """Whether a path is in the :meth:`RunCommand.stand_in_directory` of any pytest run."""
    # A text in which a later word or entry is such a path, as in "valgrind PATH", does not count.
    return re.match(rf"(?=/)(?:(?![\s:=,;'\"]/).)*/{PREFIX}[^/]+/{_STAND_INS}/", path) is not None


class RunCommand:
    """The command, in a new ``directory`` below ``parent``. Raises OSError.

    If this process is killed, the fork server removes the directory. If that is killed too, a sweeper does.

    Calls whose environment names no instance go to ``default_uri`` instead of the machine's system instance.
    """

    def __init__(self, parent: str, default_uri: str | None = None, python: str | None = None) -> None:
        self._pid = os.getpid()
        self._default_uri = default_uri
        # The URIs of the guests' instances that are in use. The most recently used one comes last.
        self._guests: dict[str, None] = {}
        self._system_uri: str | None = None
        self._lock = _thread.allocate_lock()
        self._directories: list[Rundir] = []
        self._stand_ins: str | None = None
        self._sweeper = Sweeper(may_fork=False)
        # A forked child that survives us must not keep the sweeper waiting.
        os.register_at_fork(after_in_child=self._sweeper.close)
        try:
            path = self._make_directory(parent)
            # Tools derive the prefix of Flux from the path of its command.
            self.directory = f"{path}/bin"
            os.mkdir(self.directory)
            self._link = f"{self.directory}/.system-uri"
            program = program_for("run_in_session", self._link)
            install_script(f"{self.directory}/flux", python or sys.executable, program)
            self.update_link()
        except BaseException:
            self.close()
            raise

    def _make_directory(self, parent: str) -> str:
        path = tempfile.mkdtemp(prefix=PREFIX, dir=parent)
        status = os.stat(path)
        directory = Rundir(path, True, os.path.realpath(path), (status.st_dev, status.st_ino))
        self._directories.append(directory)
        self._sweeper.remove(directory)
        forkserver.remember(directory)
        record_owner(path, self._pid, kept=False)
        return path

    def stand_in_directory(self) -> str | None:
        """The directory for stand-ins, which is created on first use and removed with the command; None on errors."""
        with self._lock, suppress(OSError):
            if self._stand_ins is None and self._pid == os.getpid():
                parent = self._directories[0].path
                if len(os.fsencode(f"{parent}/{_STAND_INS}")) > MAX_RUNDIR:
                    parent = self._make_directory("/tmp")
                os.mkdir(f"{parent}/{_STAND_INS}")
                self._stand_ins = f"{parent}/{_STAND_INS}"
        return self._stand_ins

    def exists(self) -> bool:
        """Whether the command is still there. A test, or a site's cleanup, may empty the temporary directory."""
        return os.access(f"{self.directory}/flux", os.X_OK)

    def serve(self, uri: str) -> None:
        """Offer a guest's instance to the calls whose environment names no instance."""
        self._guests.pop(uri, None)
        self._guests[uri] = None
        self.update_link()

    def forget(self, uri: str) -> None:
        """Undo :meth:`serve`."""
        self._guests.pop(uri, None)
        self.update_link()

    def update_link(self) -> None:
        """Send those calls to the guest's instance that this process has entered, or else to the latest one."""
        if self._pid != os.getpid():
            return
        with self._lock, suppress(OSError):
            guests, entered = list(self._guests), os.environ.get(SYSTEM_URI)
            uri = entered if entered in guests else next(reversed(guests), self._default_uri)
            if uri == self._system_uri:
                return
            if uri is None:
                os.unlink(self._link)
            else:
                os.symlink(uri, f"{self._link}.new")
                os.rename(f"{self._link}.new", self._link)
            self._system_uri = uri

    def close(self) -> None:
        """Remove the command. In a forked child, do nothing: the command belongs to the parent."""
        if self._pid == os.getpid():
            remove_leftovers(self._directories)
            self._directories.clear()
            self._sweeper.dismiss()
            self._sweeper.close()
