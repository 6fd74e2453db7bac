"""Refuse to remove a protected file (``protected_files.py``) whose virtual age this process has seen.

We cannot tell why a program removes a file. But unless it has called ``stat()`` after the clock aged the file,
virtual time cannot be the reason, so a tool may still replace its earlier output.

Tools also judge a directory by one of its files, or files by their directory. So we spare the protected files in the
``rmtree`` of a directory that holds a seen entry, and those below a seen directory. Wider rules break correct tools,
which look at their configuration or at the working directory, and later remove an old output beside it. Renames lose
no data, and backups need them, so files and directories are remembered by their inodes.
"""

from __future__ import annotations

import errno
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import FrameType
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.packages import is_real
from pytest_flux.environment import scratch
from pytest_flux.system.birth_time import birth_time
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.clock.following.file_times import FileTimes
    from pytest_flux.clock.following.protected_files import ProtectedFiles

_FORWARDING = frozenset(("stat", "lstat", "getatime", "getctime", "getmtime"))
_INDIFFERENT = frozenset(
    (
        *("genericpath", "posixpath", "pathlib", "os", "glob", "shutil", "tempfile", "filecmp", "tarfile", "zipfile"),
        *("importlib", "_frozen_importlib_external", "linecache", "logging"),
    )
)
"""Modules that call ``stat()`` for their own purposes. Only the functions in _FORWARDING pass the times on."""

_REMEDY = "use a directory in tmp_path, or a sandbox"


def absolute_path(path: Any, directory: int | None) -> str:  # noqa: ANN401
    """The path that a function of `os` would use; empty if only a descriptor is known, and there is no /proc."""
    descriptor = path if isinstance(path, int) else directory
    try:
        base = "" if descriptor is None else os.readlink(f"/proc/self/fd/{descriptor}")
    except OSError:
        return ""
    if isinstance(path, int):
        return base
    # abspath() would take "link/.." for the directory of the link.
    name = os.path.join(base, os.fsdecode(path))
    return name if os.path.isabs(name) else os.path.join(os.getcwd(), name)


class RemovalGuard:
    """The guard of this process for one block, whose processes join at ``directory``."""

    def __init__(self, directory: str, times: FileTimes) -> None:
        self._directory = directory
        self._times = times
        self._seen: set[tuple[int, int]] = set()
        # The directories that were or held a seen entry when rmtree was asked to remove them.
        self._trees: set[tuple[int, int]] = set()
        self._has_reported = False

    def note_aged(self, found: os.stat_result) -> None:
        """Called by a replacement of ``stat()`` whose result shows a file as older than it is."""
        if _is_asked_by_program(sys._getframe(1)):
            self._seen.add(_inode(found))

    def check(self, path: Any, descriptor: int | None, *, is_tree: bool) -> None:  # noqa: ANN401
        """Raise PermissionError if this process must not remove ``path``."""
        if not self._seen:
            return
        try:
            found = os.lstat(path, dir_fd=descriptor)
            name = absolute_path(path, descriptor)
        except (OSError, TypeError, ValueError):
            # The removal will fail by itself.
            return
        if is_tree:
            if not self._protected_files().is_own(name) and any(map(self._is_seen, _entries_of(name))):
                self._trees.add(_inode(found))
            return
        is_suspect = _inode(found) in self._seen or self._is_seen(name) or self._is_in_judged_directory(name)
        if is_suspect and self._is_protected(name, path, descriptor):
            self._report(name)
            reason = f"pytest-flux protects this real file, which the virtual clock has aged; {_REMEDY}"
            raise PermissionError(errno.EPERM, reason, os.fspath(path))

    def _is_seen(self, path: str) -> bool:
        """``stat()`` of a link has shown the age of its target, so both count."""
        for examine in (os.lstat, os.stat):
            with suppress(OSError):
                if _inode(examine(path)) in self._seen:
                    return True
        return False

    def _is_in_judged_directory(self, path: str) -> bool:
        """Whether the process may have decided by an age to empty one of the directories above ``path``."""
        above = _directory_and_parents(os.path.dirname(path))
        if above & self._trees:
            return True
        seen = above & self._seen
        return bool(seen and seen - _directory_and_parents(os.curdir))

    def _is_protected(self, name: str, path: Any, descriptor: int | None) -> bool:  # noqa: ANN401
        files = self._protected_files()
        try:
            return not files.is_own(name) and birth_time(path, dir_fd=descriptor) <= files.start
        except OSError:
            # The removal will fail by itself.
            return False

    def _protected_files(self) -> ProtectedFiles:
        from pytest_flux.clock.following.protected_files import ProtectedFiles

        return ProtectedFiles(self._directory, self._times.start)

    def _report(self, path: str) -> None:
        from pytest_flux.findings import Finding, log

        # A tool that ignores the error may go on to thousands of files.
        if not self._has_reported:
            self._has_reported = True
            fact = f"a Python program was not allowed to remove {path}, a real file that the virtual clock has aged"
            findings_file = f"{os.path.dirname(self._directory)}/{scratch.FINDINGS}"
            log.append(findings_file, Finding("removal-refused", fact, _REMEDY))


def _inode(found: os.stat_result) -> tuple[int, int]:
    return found.st_dev, found.st_ino


def _entries_of(tree: str) -> Iterator[str]:
    """The paths of a directory and of everything in it."""
    yield tree
    for parent, directories, files in os.walk(tree):
        for name in (*files, *directories):
            yield os.path.join(parent, name)


def _directory_and_parents(directory: str) -> set[tuple[int, int]]:
    """Their inodes. The working directory may have been removed, and then has none."""
    inodes = set()
    with suppress(OSError):
        path, child = os.path.realpath(directory), None
        while path != child:
            inodes.add(_inode(os.stat(path)))
            path, child = os.path.dirname(path), path
    return inodes


def _is_asked_by_program(frame: FrameType | None) -> bool:
    while frame is not None:
        module = frame.f_globals.get("__name__") or ""
        if module.partition(".")[0] in _INDIFFERENT:
            if frame.f_code.co_name not in _FORWARDING:
                return False
        elif not module.startswith("pytest_flux.clock."):
            return not is_real(module)
        frame = frame.f_back
    return True
