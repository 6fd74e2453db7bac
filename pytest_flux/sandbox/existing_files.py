"""Keep a test's own Python code from changing the real files that its sandboxes hide or copy.

A tool that the test calls in its own process runs outside the sandbox, where the site's paths lead to the real files.
``link_guard.py`` passes the changes of all threads on to this module. The rule is weaker than that for the function
of a stand-in (``originals.py``), because correct tests write there too: they prepare a file that a job must leave
alone, or their project or cache lies in that directory.

Subprocesses are not confined. Starting them in the sandbox, refusing them, and making the directories read-only with
bubblewrap, unshare or Landlock all break correct programs: they lose signals, exit codes, owners or setuid.
"""

from __future__ import annotations

import errno
import stat
from collections.abc import Callable, Iterable
from contextlib import suppress

from pytest_flux import _host, _safeguards
from pytest_flux.sandbox.policy import is_within_any
from pytest_flux.system.birth_time import birth_time
from pytest_flux.system.unpatched import os

_CREATIONS = ("os.mkdir", "os.symlink")


class ExistingFiles:
    """The files that predate ``start``, a real time in nanoseconds. They are guarded whenever ``applies()``."""

    def __init__(self, start: int, applies: Callable[[], bool]) -> None:
        self._start = start
        self._applies = applies
        # Ask now: pytest may create and remove directories to answer, which the audit hook must not.
        self._projects, self._writable = map(_real_paths, _host.current().directories())
        self._directories: list[str] = []
        self._hidden_in_project: list[str] = []
        # Without birth times, a new file would seem old as soon as shutil.copy2() has set its time.
        self._new: set[tuple[int, int]] = set()

    def add(self, hidden: Iterable[str], copied: Iterable[str], writable: Iterable[str]) -> None:
        """Guard the directories of a sandbox, except for those in which its instance writes."""
        self._writable += _real_paths(writable)
        for directory in filter(os.path.isdir, _real_paths(hidden)):
            self._directories.append(directory)
            if is_within_any(directory, self._projects):
                self._hidden_in_project.append(directory)
        self._directories += [each for each in _real_paths(copied) if not is_within_any(each, self._projects)]

    def has_directories(self) -> bool:
        """Whether there is anything to guard. The site's directories often do not exist on this machine."""
        return bool(self._directories)

    def check_change(self, event: str, place: str) -> None:
        """Raise PermissionError if the operation of an audit event would change a guarded file."""
        if event in _CREATIONS or not is_within_any(place, self._directories) or not self._applies():
            return
        if not self._is_spared(place) and self._changes_old_file(event, place):
            raise PermissionError(
                errno.EACCES,
                f"the test's own code runs outside the sandbox, and would change the real {place}; "
                "start the tool with flux_instance.run(), or give it a path from flux_instance.path(). "
                "To change the real file on purpose, use a fixture",
            )

    def _is_spared(self, place: str) -> bool:
        if is_within_any(place, self._projects) and not is_within_any(place, self._hidden_in_project):
            return True
        return is_within_any(place, [*self._writable, *_temporary_directories()])

    def _changes_old_file(self, event: str, place: str) -> bool:
        with suppress(OSError):
            found = os.lstat(place)
            # Writing to a pipe or a device changes no file. tempfile opens a directory to create a file in it.
            if event == "open" and not stat.S_ISREG(found.st_mode):
                return False
            inode = found.st_dev, found.st_ino
            if inode not in self._new and birth_time(place) <= self._start:
                return True
            self._new.add(inode)
        return False


guarded: list[ExistingFiles] = []
"""One for each test with a sandbox that is running. A test may run another pytest session in its process."""


def _temporary_directories() -> list[str]:
    """TMPDIR and the user's cache. Libraries may have looked them up before the test changed the variables."""
    found = []
    for environ in (_safeguards.SNAPSHOT.environ, os.environ):
        home = environ.get("HOME") or os.path.expanduser("~")
        found += [environ.get("TMPDIR") or "/tmp", f"{home}/.cache", environ.get("XDG_CACHE_HOME", "")]
    return _real_paths(filter(os.path.isabs, found))


def _real_paths(paths: Iterable[str]) -> list[str]:
    return [os.path.realpath(path) for path in paths]
