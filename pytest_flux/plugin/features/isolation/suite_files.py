"""Find the Python files of a suite, with one listing for each directory.

The result must not depend on which of the suite's tests are selected. So besides pytest's arguments, we read the
top-level directory that contains each, and all that a plain ``pytest`` would collect. Without an ini file, the root
may be a home directory, so of that we read only its own files and the directories whose names start with "test".
"""

from __future__ import annotations

import sys
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from fnmatch import fnmatch
from glob import escape, glob
from importlib.util import find_spec
from itertools import pairwise
from pathlib import Path  # noqa: TID251 - runs before any test

import pytest

from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import os

_SIGNS_OF_ENVIRONMENT = frozenset({"pyvenv.cfg", "conda-meta"})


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
        self._excluded = ["__pycache__", *config.getini("norecursedirs")]
        self._ignored = {*doubtful, *(_absolute(config, word) for word in options.get("ignore") or ())}
        self._ignored_globs = [str(_absolute(config, word)) for word in options.get("ignore_glob") or ()]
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

    def project(self, directory: Path) -> Iterator[Path]:
        """The files directly in a directory, and those in its ``test*`` directories."""
        if directory in self._projects:
            return
        self._projects.add(directory)
        entries = _list(directory)
        yield from self.below(Path(each) for each in entries if each.name.endswith(".py") and _is_file(each))
        yield from self.below(Path(each) for each in entries if each.name.startswith("test") and _is_directory(each))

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
            entries = _list(directory)
            if directory != top and not _SIGNS_OF_ENVIRONMENT.isdisjoint(entry.name for entry in entries):
                continue
            self._seen.add(real)
            for entry in entries:
                if entry.name.endswith(".py") and _is_file(entry):
                    if self._is_new(real / entry.name):
                        yield Path(entry)
                elif _is_directory(entry) and not self._is_skipped(Path(entry)):
                    target = Path(os.path.realpath(entry)) if entry.is_symlink() else real / entry.name
                    # A link to a parent of the project would lead to all its neighbours.
                    if target not in self._real_root.parents:
                        pending.append((Path(entry), target))

    def _is_new(self, real: Path) -> bool:
        is_new = real not in self._seen
        self._seen.add(real)
        return is_new

    def _is_skipped(self, directory: Path) -> bool:
        if any(_is_match(directory, pattern) for pattern in self._excluded):
            return True
        if directory not in self._ignored and not any(fnmatch(str(directory), each) for each in self._ignored_globs):
            return False
        # `--ignore=tests/flux` only deselects tests, like -k.
        root = self._config.rootpath
        names = directory.relative_to(root).parts if directory.is_relative_to(root) else directory.parts[-1:]
        is_of_tests = any(name.startswith("test") for name in names)
        return not is_of_tests and not any(map(directory.is_relative_to, self._testpaths))


def _looks_like_tests(directory: Path) -> bool:
    return directory.name.startswith("test") or any(
        os.path.exists(directory / name) for name in ("conftest.py", "__init__.py")
    )


def _is_match(directory: Path, pattern: str) -> bool:
    """Match a pattern of ``norecursedirs`` as pytest does."""
    if os.sep not in pattern:
        return fnmatch(directory.name, pattern)
    return fnmatch(str(directory), pattern if os.path.isabs(pattern) else f"*{os.sep}{pattern}")


def _list(directory: Path) -> list[os.DirEntry[str]]:
    with suppress(OSError), os.scandir(directory) as entries:
        return list(entries)
    return []


def _is_file(entry: os.DirEntry[str]) -> bool:
    """The listing has the answer, except for a link, which may be broken in any way."""
    return os.path.isfile(entry) if entry.is_symlink() else entry.is_file()


def _is_directory(entry: os.DirEntry[str]) -> bool:
    return os.path.isdir(entry) if entry.is_symlink() else entry.is_dir()
