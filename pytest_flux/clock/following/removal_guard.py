"""Refuse to remove a protected file (``protected_files.py``) whose virtual age this process has seen.

We cannot tell why a program removes a file. But unless it has called ``stat()`` after the clock aged the file,
virtual time cannot be the reason, so a tool may still replace its earlier output.
"""

from __future__ import annotations

import errno
import sys
from types import FrameType
from typing import TYPE_CHECKING, Any

from pytest_flux.clock.following.packages import is_real
from pytest_flux.environment import scratch
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.clock.following.file_times import FileTimes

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
        # The directories among them that rmtree has been asked to remove. It starts with their contents.
        self._trees: set[str] = set()
        self._has_reported = False

    def note_aged(self, found: os.stat_result) -> None:
        """Called by a replacement of ``stat()`` whose result shows a file as older than it is."""
        if _is_asked_by_program(sys._getframe(1)):
            self._seen.add((found.st_dev, found.st_ino))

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
        is_seen = (found.st_dev, found.st_ino) in self._seen
        if is_tree:
            if is_seen:
                self._trees.add(os.path.realpath(name))
        elif (is_seen or self._is_link_to_seen(name) or self._is_in_tree(name)) and self._is_protected(name, found):
            self._report(name)
            reason = f"pytest-flux protects this real file, which the virtual clock has aged; {_REMEDY}"
            raise PermissionError(errno.EPERM, reason, os.fspath(path))

    def _is_link_to_seen(self, path: str) -> bool:
        """``stat()`` of a link has shown the age of its target."""
        try:
            target = os.stat(path)
        except OSError:
            return False
        return (target.st_dev, target.st_ino) in self._seen

    def _is_in_tree(self, path: str) -> bool:
        parent = f"{os.path.realpath(os.path.dirname(path))}/" if self._trees else ""
        return any(parent.startswith(f"{tree}/") for tree in self._trees)

    def _is_protected(self, path: str, found: os.stat_result) -> bool:
        from pytest_flux.clock.following.protected_files import ProtectedFiles
        from pytest_flux.system.unpatched import subprocess

        files = ProtectedFiles(self._directory, self._times.start)
        if files.is_own(path):
            return False
        if found.st_ctime_ns <= files.start:
            return True
        if sys.platform == "darwin":
            return found.st_birthtime * 1e9 <= files.start
        return subprocess.call(files.check_command(path), env={}) == 0

    def _report(self, path: str) -> None:
        from pytest_flux.findings import Finding, log

        # A tool that ignores the error may go on to thousands of files.
        if not self._has_reported:
            self._has_reported = True
            fact = f"a Python program was not allowed to remove {path}, a real file that the virtual clock has aged"
            findings_file = f"{os.path.dirname(self._directory)}/{scratch.FINDINGS}"
            log.append(findings_file, Finding("removal-refused", fact, _REMEDY))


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
