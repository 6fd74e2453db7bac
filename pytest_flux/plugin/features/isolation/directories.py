"""Cheap questions about the directories around a suite: whether one has tests, and which project it belongs to."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from pathlib import Path  # noqa: TID251 - runs before any test

from pytest_flux.system.unpatched import os

_SIGNS_OF_ENVIRONMENT = frozenset({"pyvenv.cfg", "conda-meta"})
_SIGNS_OF_PROJECT = ("setup.py", "pyproject.toml", "pytest.toml", "pytest.ini")
_SIGNS_OUTSIDE_HOME = (".git", "setup.cfg", "tox.ini")
"""In a home directory, these hold the user's personal settings."""
_NAMES_OF_TESTS = frozenset({"test", "tests", "testing", "testsuite"})

MAX_LISTINGS = 64
"""The number of directories that a shallow look lists."""
_MAX_ENTRIES = 1000
"""The number of entries that it reads in each of them, except for the first."""


def list_entries(directory: Path, limit: int | None = None) -> list[os.DirEntry[str]]:
    """The entries of a directory, or none if it cannot be read."""
    with suppress(OSError), os.scandir(directory) as entries:
        return list(islice(entries, limit))
    return []


def is_python_file(entry: os.DirEntry[str]) -> bool:
    """The listing has the answer, except for a link, which may be broken in any way."""
    return entry.name.endswith(".py") and (os.path.isfile(entry) if entry.is_symlink() else entry.is_file())


def is_directory(entry: os.DirEntry[str]) -> bool:
    """Whether the entry is a directory, or a link to one."""
    return os.path.isdir(entry) if entry.is_symlink() else entry.is_dir()


def is_environment(entries: list[os.DirEntry[str]]) -> bool:
    """Whether this is the listing of a virtual environment."""
    return not _SIGNS_OF_ENVIRONMENT.isdisjoint(entry.name for entry in entries)


def is_project(directory: Path) -> bool:
    """Whether this is the top of a checkout or of a Python project."""
    names = list(_SIGNS_OF_PROJECT)
    if directory != Path(os.path.expanduser("~")):
        names += _SIGNS_OUTSIDE_HOME
    return any(os.path.lexists(directory / name) for name in names)


def is_named_tests(directory: Path) -> bool:
    """Whether the directory has one of the usual names for all tests of a project."""
    return directory.name in _NAMES_OF_TESTS


def shows_tests(
    top: Path, listings: int, is_test_file: Callable[[Path], bool], is_excluded: Callable[[Path], bool]
) -> bool:
    """Take a shallow look for a file of tests, by listing at most ``listings`` directories.

    Data tends to have many directories side by side. So a directory is listed the later, the more siblings it and its
    parents have, unless its name suggests tests.
    """
    pending = [(1, top)]
    while pending and listings:
        listings -= 1
        rank, directory = heapq.heappop(pending)
        entries = list_entries(directory, None if directory == top else _MAX_ENTRIES)
        if is_environment(entries):
            continue
        if any(is_python_file(entry) and is_test_file(Path(entry)) for entry in entries):
            return True
        children = sorted(filter(is_directory, entries), key=lambda entry: not entry.name.startswith("test"))
        for child in islice((path for path in map(Path, children) if not is_excluded(path)), listings):
            heapq.heappush(pending, (rank if child.name.startswith("test") else rank * len(children), child))
    return False


def enclosing(directory: Path) -> list[Path]:
    """This directory and its parents, up to the top of its project; empty if that is unknown.

    Without a sign of a project, the top is the outermost directory that clearly belongs to tests or to a package.
    """
    found: list[Path] = []
    levels = [directory, *directory.parents]
    owner = _owner_of(directory)
    for count, level in enumerate(levels, start=1):
        if any(os.path.exists(level / name) for name in _SIGNS_OF_ENVIRONMENT):
            break
        if is_project(level):
            return levels[:count]
        # A shared directory, such as /scratch/test, holds the projects of other users too.
        if _owner_of(level) == owner and (is_named_tests(level) or has_conftest_or_init(level)):
            found = levels[:count]
    return found


def has_conftest_or_init(directory: Path) -> bool:
    """Whether the directory has a conftest, or is a package."""
    return any(os.path.exists(directory / name) for name in ("conftest.py", "__init__.py"))


def _owner_of(directory: Path) -> int | None:
    with suppress(OSError):
        return os.stat(directory).st_uid
    return None
