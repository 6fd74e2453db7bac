"""Keep the list of stand-ins for job shells up to date. ``feature_support/stand_in_list.py`` describes the file."""

from __future__ import annotations

from collections.abc import MutableMapping
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.environment.child_environment import SHELL_RC_PATH, entries
from pytest_flux.feature_support import stand_in_list
from pytest_flux.system.directories import socket_parent
from pytest_flux.system.unpatched import _thread, open, os, tempfile

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun


class Listing:
    """The list of the stand-ins of one ``Use``. Without stand-ins, there is no file."""

    def __init__(self) -> None:
        # Other workers and other users of an instance have their own lists.
        self._suffix = f"-{os.urandom(8).hex()}"
        self._lines: dict[object, bytes] = {}
        self._written: str | None = None
        self._lock = _thread.allocate_lock()

    def path(self, run: BrokerRun) -> str:
        """The place of the file, which is beside the instance if that was not started for tests."""
        if run.engine() is None:
            return f"{socket_parent()}/{stand_in_list.NAME}{self._suffix}"
        path = stand_in_list.path_in(run.rundir)
        return path + self._suffix if run.pid is None else path

    def add_to(self, environ: MutableMapping[str, str], run: BrokerRun) -> None:
        """Make the job shells read the list for the jobs that have this environment."""
        environ[stand_in_list.VARIABLE] = self.path(run)
        places = entries(environ, SHELL_RC_PATH)
        if run.engine() != "embedded" and stand_in_list.SHELL_RC not in places:
            environ[SHELL_RC_PATH] = os.pathsep.join([*places, stand_in_list.SHELL_RC])

    def put(self, program: object, line: bytes, run: BrokerRun) -> None:
        """Add or replace the line of a stand-in."""
        # The link to a long rundir may be gone by the time that we clean up.
        path = os.path.realpath(self.path(run))
        with self._lock:
            self._lines[program] = line
            self._write(path)

    def remove(self, program: object) -> None:
        """Remove the line of a stand-in, if it has one."""
        with self._lock:
            if self._lines.pop(program, None) and self._written is not None:
                self._write(self._written)

    def _write(self, path: str) -> None:
        self._written = path
        # If the disk is full, new environments still have the stand-in, and other jobs get a notice.
        with suppress(OSError):
            if self._lines:
                _replace(path, b"".join(reversed(self._lines.values())))
            else:
                os.unlink(path)


def _replace(path: str, data: bytes) -> None:
    """A job shell may read the file at any moment."""
    descriptor, draft = tempfile.mkstemp(prefix=f"{stand_in_list.NAME}.", dir=os.path.dirname(path))
    try:
        with open(descriptor, "wb") as file:
            file.write(data)
        os.replace(draft, path)
    except BaseException:
        os.unlink(draft)
        raise
