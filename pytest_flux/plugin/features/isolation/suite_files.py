"""Find the Python files of a suite, with one listing for each directory.

The result must not depend on which of the suite's tests are selected. So besides pytest's arguments, we read the
top-level directory that contains each, and all that a plain ``pytest`` would collect. Without an ini file, the root
may be a home directory, so of that we read only its own files and the directories whose names start with "test".

Other directories may hold either unselected tests or a large amount of data: those that an option ignores, and those
beside the selected ones if no ini file defines the suite. We read them if a shallow look shows tests.
"""

from __future__ import annotations

import sys
from collections.abc import Container, Iterable, Iterator
from fnmatch import fnmatch
from glob import escape, glob
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path  # noqa: TID251 - runs before any test

import pytest

from pytest_flux.plugin.features.isolation import directories
from pytest_flux.plugin.features.isolation.directories import is_directory, is_python_file, list_entries
from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import os

_USUAL_TEST_FILES = ("conftest.py", "test_*.py", "*_test.py")


def files_of_suite(config: pytest.Config, args: list[str], options_with_value: Container[str]) -> Iterator[Path]:
    """Yield each file once. ``args`` is the command line.

    pytest does not know the options of conftests yet, so it takes the ``DIR`` of ``--data DIR`` for a path. Such
    words come last. By then, the caller has put the options that it has found in files into ``options_with_value``.
    """
    root, start = config.rootpath, config.invocation_params.dir
    words = pytest_private.early_paths(config)
    unknown = pytest_private.unknown_options(config, args)
    doubtful = {word: option for option, word in pairwise(args) if option in unknown and word in words}
    certain = [word for word in words if word not in doubtful or words.count(word) > 1]

    of_ini = [place for pattern in config.getini("testpaths") for place in _matches(config, pattern)]
    walk = _Walk(config, of_ini, [_absolute(config, word) for word in doubtful])
    if config.inipath is not None and not of_ini:
        of_ini = [root]
    places = [place for word in certain for place in _places_of(config, word)]
    yield from walk.around(places)
    yield from walk.below(of_ini)
    yield from walk.project(root)

    # These are the conftests in which pytest looks for options.
    for word in doubtful:
        place = _absolute(config, word)
        yield from walk.below(each / "conftest.py" for each in (place, *place.parents) if each.is_relative_to(root))
    paths = [word for word, option in doubtful.items() if option not in options_with_value]
    places += [place for word in paths for place in _places_of(config, word)]
    yield from walk.around(places)
    if not places and not (of_ini and start == root):
        yield from walk.around([start])
    if not _is_defined_by_ini(config):
        yield from walk.beside(places or [start])


def _is_defined_by_ini(config: pytest.Config) -> bool:
    """Whether the project's ini file says where its tests are. An option that overrides this only selects tests."""
    options = vars(pytest_private.early_options(config))
    is_replaced = options.get("inifilename") or options.get("rootdir") or _is_overridden(config, "testpaths")
    return config.inipath is not None and not is_replaced


def _is_overridden(config: pytest.Config, key: str) -> bool:
    overrides = vars(pytest_private.early_options(config)).get("override_ini") or ()
    return any(override.partition("=")[0] == key for override in overrides)


def _absolute(config: pytest.Config, word: str) -> Path:
    return Path(os.path.abspath(config.invocation_params.dir / word.partition("::")[0]))


def _places_of(config: pytest.Config, word: str) -> list[Path]:
    """The file or directory that an argument names, and with ``--pyargs`` its whole top-level package."""
    place = _absolute(config, word)
    return [*([place] if os.path.exists(place) else []), *_package_of(config, word)]


def _matches(config: pytest.Config, pattern: str) -> list[Path]:
    names = glob(os.path.join(escape(str(config.rootpath)), pattern), recursive=True)
    return [*(Path(os.path.abspath(name)) for name in names), *_package_of(config, pattern)]


def _package_of(config: pytest.Config, word: str) -> list[Path]:
    name = word.partition("::")[0].partition(".")[0]
    if not (vars(pytest_private.early_options(config)).get("pyargs") and name.isidentifier()):
        return []
    # The search for a top-level name imports nothing.
    spec = getattr(sys.modules[name], "__spec__", None) if name in sys.modules else find_spec(name)
    if spec is None:
        return []
    return [Path(place) for place in spec.submodule_search_locations or [spec.origin] if place]


class _Walk:
    """Lists directories, and remembers which. ``testpaths`` are read even where an option excludes them."""

    def __init__(self, config: pytest.Config, testpaths: list[Path], doubtful: list[Path]) -> None:
        options = vars(pytest_private.early_options(config))
        self._config = config
        self._testpaths = testpaths
        self._excluded = ["__pycache__"]
        self._ignored_patterns: list[str] = []
        if _is_overridden(config, "norecursedirs"):
            self._ignored_patterns += config.getini("norecursedirs")
        else:
            self._excluded += config.getini("norecursedirs")
        self._test_files = [*_USUAL_TEST_FILES, *config.getini("python_files")]
        self._ignored = {*doubtful, *(_absolute(config, word) for word in options.get("ignore") or ())}
        self._ignored_patterns += [str(_absolute(config, word)) for word in options.get("ignore_glob") or ()]
        self._real_root = Path(os.path.realpath(config.rootpath))
        self._seen: set[Path] = set()
        self._projects: set[Path] = set()

    def around(self, places: list[Path]) -> Iterator[Path]:
        """The files at these places, and the other tests of their project."""
        root = self._config.rootpath
        yield from self.below(places)
        for place in (place for place in places if root in place.parents):
            above = [parent for parent in place.parents if root in parent.parents]
            if (project := self._project_of(place, above)) is not None:
                yield from self.below([project / place.relative_to(project).parts[0]])
                yield from self.project(project)
            else:
                of_tests = [each for each in above if _looks_like_tests(each)]
                if of_tests or (above and not os.path.isdir(place)):
                    yield from self.below(of_tests[-1:] or above[:1])

    def _project_of(self, place: Path, above: list[Path]) -> Path | None:
        """Without an ini file, the root is merely a common parent of the arguments and the working directory."""
        root = self._config.rootpath
        if self._config.inipath is not None:
            return root
        if checkouts := [each for each in (*above, root) if os.path.lexists(each / ".git")]:
            return checkouts[0]
        return root if place.is_relative_to(self._config.invocation_params.dir) else None

    def beside(self, places: list[Path]) -> Iterator[Path]:
        """The other tests of the project, which may lie above the root directory, as after ``cd tests/unit``."""
        starts = dict.fromkeys(place if os.path.isdir(place) else place.parent for place in places)
        chains = [chain for start in starts if (chain := directories.enclosing(start))]
        for level in dict.fromkeys(level for chain in chains for level in chain):
            entries = list_entries(level)
            yield from self.below(Path(each) for each in entries if is_python_file(each))
            others = [each for each in self._subdirectories(entries) if not directories.is_project(each)]
            yield from self.below(self._with_tests(others))
        for *_, top in chains:
            is_inner = directories.is_named_tests(top) and not directories.is_project(top)
            yield from self.project(top.parent if is_inner else top)

    def project(self, directory: Path) -> Iterator[Path]:
        """The files directly in a directory, and those in its ``test*`` directories."""
        if directory in self._projects:
            return
        self._projects.add(directory)
        entries = list_entries(directory)
        yield from self.below(Path(each) for each in entries if is_python_file(each))
        yield from self.below(Path(each) for each in entries if each.name.startswith("test") and is_directory(each))

    def below(self, places: Iterable[Path]) -> Iterator[Path]:
        """The Python files at and below these places, except in the directories that pytest skips."""
        for place in places:
            real = Path(os.path.realpath(place))
            if os.path.isdir(place):
                yield from self._walk(place, real)
            # Reading a named pipe would block.
            elif place.suffix == ".py" and os.path.isfile(place) and self._is_new(real):
                yield place

    def _walk(self, top: Path, real_top: Path) -> Iterator[Path]:
        pending = [(top, real_top)]
        while pending:
            directory, real = pending.pop()
            if real in self._seen:
                continue
            entries = list_entries(directory)
            if directory != top and directories.is_environment(entries):
                continue
            self._seen.add(real)
            for entry in entries:
                if is_python_file(entry) and self._is_new(real / entry.name):
                    yield Path(entry)
            children = self._subdirectories(entries)
            ignored = [child for child in children if self._is_ignored(child)]
            skipped = set(ignored).difference(self._with_tests(ignored))
            links = {entry.name for entry in entries if entry.is_symlink()}
            for child in (child for child in children if child not in skipped):
                target = Path(os.path.realpath(child)) if child.name in links else real / child.name
                pending.append((child, target))

    def _subdirectories(self, entries: list[os.DirEntry[str]]) -> list[Path]:
        """The directories in a listing that may belong to the suite."""
        found = []
        for entry in filter(is_directory, entries):
            # A link to a parent of the project would lead to all its neighbors.
            leads_out = entry.is_symlink() and Path(os.path.realpath(entry)) in self._real_root.parents
            if not leads_out and not self._is_excluded(Path(entry)):
                found.append(Path(entry))
        return found

    def _with_tests(self, siblings: list[Path]) -> Iterator[Path]:
        """The directories that show tests. They share one shallow look, because a pattern may match thousands."""
        for directory in siblings:
            listings = max(1, directories.MAX_LISTINGS // len(siblings))
            if directories.shows_tests(directory, listings, self._is_test_file, self._is_excluded):
                yield directory

    def _is_new(self, real: Path) -> bool:
        is_new = real not in self._seen
        self._seen.add(real)
        return is_new

    def _is_test_file(self, path: Path) -> bool:
        return any(_is_match(path, pattern) for pattern in self._test_files)

    def _is_excluded(self, directory: Path) -> bool:
        return any(_is_match(directory, pattern) for pattern in self._excluded)

    def _is_ignored(self, directory: Path) -> bool:
        """Whether an option ignores the directory, and its place does not show that it belongs to the tests."""
        if directory not in self._ignored and not any(_is_match(directory, each) for each in self._ignored_patterns):
            return False
        root = self._config.rootpath
        names = directory.relative_to(root).parts if directory.is_relative_to(root) else directory.parts[-1:]
        is_of_tests = any(name.startswith("test") for name in names)
        return not is_of_tests and not any(map(directory.is_relative_to, self._testpaths))


def _looks_like_tests(directory: Path) -> bool:
    return directory.name.startswith("test") or directories.has_conftest_or_init(directory)


def _is_match(path: Path, pattern: str) -> bool:
    """Match a pattern of ``norecursedirs`` or ``python_files`` as pytest does."""
    if os.sep not in pattern:
        return fnmatch(path.name, pattern)
    return fnmatch(str(path), pattern if os.path.isabs(pattern) else f"*{os.sep}{pattern}")
