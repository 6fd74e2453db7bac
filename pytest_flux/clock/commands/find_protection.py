"""The expression with which find(1) tells the files of ``clock/following/protected_files.py`` from others.

find cannot read when a file was created, or where a link leads, and a process for each file would be slow. So an
earlier pass lists the exceptions: the files in reach of the search that are not protected. The expression knows them
by their inode numbers, which stay the same if the search itself moves or changes a file.
"""

from __future__ import annotations

import functools
import re
import stat
from collections.abc import Iterator
from itertools import groupby

from pytest_flux.clock.commands.common import find_real_command
from pytest_flux.clock.commands.converter import Converter
from pytest_flux.clock.commands.find_arguments import ACTION, AGE_TEST, DATE_TEST, Search
from pytest_flux.clock.commands.parsing import as_date
from pytest_flux.clock.following.file_times import read_file_clock
from pytest_flux.system.birth_time import birth_time
from pytest_flux.system.unpatched import open, os, subprocess

_REACH = ("-mindepth", "-maxdepth", "-mount", "-xdev", "-follow", "-noleaf", "-files0-from")
"""The options in an expression that decide which files find visits."""

_LONG_TEST = 1000
"""find needs quadratic time to parse its expression, which begins to show at this number of words."""

_FLAT_RANGES = 64
"""Parentheses are the slowest part to parse, so a binary search stops at this number of ranges."""


class _File:
    """Not a ``typing.NamedTuple``, whose imports would add a tenth to the time of each command."""

    def __init__(self, inode: int, path: str, *, has_changed: bool, is_protected: bool) -> None:
        self.inode = inode
        self.path = path
        self.has_changed = has_changed
        self.is_protected = is_protected


class Protection:
    """Applies another test to the protected files of one search."""

    def __init__(self, search: Search, converter: Converter) -> None:
        self._search = search
        self._files = converter.protected_files()
        links = [option[0] for option in search.options if option[0] in ("-H", "-L", "-P")]
        self._follows_links = links[-1:] in (["-H"], ["-L"]) or search.has("-follow")
        self._is_own_directory = functools.cache(lambda path: self._files.is_own(f"{path}/"))
        for term in search.terms:
            if term[0] == "-files0-from":
                term[1] = _readable_twice(term[1])

    def choose(self, real: list[str], virtual: list[str]) -> list[str]:
        """The test ``real`` for protected files, and ``virtual`` for others."""
        if not (protected := self._test):
            return virtual
        return ["(", *virtual, "(", *real, "-o", "!", *protected, ")", "-o", *real, *protected, ")"]

    @functools.cached_property
    def _test(self) -> list[str]:
        """A test that is true for the protected files; empty if this search cannot reach any."""
        if self._stays_in_own_directories():
            return []
        listed = read_file_clock() - 1
        files = list(self._list_files())
        test = _by_inode(files)
        if len(test) < _LONG_TEST:
            return test
        # New files have filled the gaps between the numbers of old ones. Their change times tell most of them apart.
        # If a file changes after we have listed it, we can no longer tell, and protect it.
        changed = _by_inode([file for file in files if file.has_changed])
        unchanged = _by_inode([file for file in files if not file.has_changed])
        has_changed = ["-newerct", as_date(self._files.start)]
        is_late = ["-newerct", as_date(listed)]
        return ["(", *is_late, "-o", *has_changed, *changed, "-o", "!", *has_changed, *unchanged, ")"]

    def _stays_in_own_directories(self) -> bool:
        if self._follows_links or self._search.has("-files0-from"):
            return False
        roots = self._search.roots or ["."]
        return all(self._files.is_own(root) and self._files.is_own(os.path.realpath(root)) for root in roots)

    def _list_files(self) -> Iterator[_File]:
        """The files that the search may visit."""
        # The marks of a file are "+" if it has changed since the start, "@" for a followed link, and its type.
        search = self._search
        terms = [term for term in search.terms if term[0] in _REACH]
        terms.append(["(", "-newerct", as_date(self._files.start), "-printf", "+", "-o", "-true", ")"])
        if self._follows_links:
            terms.append(["(", "!", "-type", "l", "-xtype", "l", "-printf", "@", "-o", "-true", ")"])
        terms += [["-printf", r"%y %i %p\0"], *_pruning(search)]
        argv = [find_real_command("find") or "find", *search.with_terms(terms)]
        # The search itself reports any errors.
        listing = subprocess.run(
            argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, close_fds=False, check=False
        )
        for entry in os.fsdecode(listing.stdout).split("\0")[:-1]:
            marks, inode, path = entry.split(" ", 2)
            yield _File(int(inode), path, has_changed="+" in marks, is_protected=self._is_protected(path, marks))

    def _is_protected(self, path: str, marks: str) -> bool:
        try:
            if "d" in marks:
                directory = path
            else:
                if "@" in marks:
                    path = _target_of(path)
                directory = path[: path.rfind("/") + 1] or "."
            if self._is_own_directory(directory):
                return False
            return "+" not in marks or birth_time(path, follow_symlinks="@" in marks) <= self._files.start
        except OSError:
            # Another process has removed or moved the file.
            return True


def _target_of(link: str) -> str:
    """A path of the file to which a link leads. For most links, this is much faster than ``realpath()``."""
    target = os.path.join(os.path.dirname(link), os.readlink(link))
    return os.path.realpath(target) if os.path.islink(target) else target


def _readable_twice(path: str) -> str:
    """A path with the same content as the argument of ``-files0-from``, which may be a pipe."""
    if path != "-" and not stat.S_ISFIFO(os.stat(path).st_mode):
        return path
    from pytest_flux.system.unpatched import tempfile

    with open(0 if path == "-" else path, "rb", closefd=path != "-") as source, tempfile.TemporaryFile() as copy:
        copy.write(source.read())
        descriptor = os.dup(copy.fileno())
    os.set_inheritable(descriptor, True)
    return f"/proc/self/fd/{descriptor}"


def _pruning(search: Search) -> list[list[str]]:
    """The start of the expression, up to the last ``-prune`` that depends on neither a time nor an action.

    Without it, the earlier pass would walk through the large trees that the user's search skips.
    """
    if search.has("-d|-depth|-delete"):
        # With these, -prune has no effect.
        return []
    terms: list[list[str]] = []
    end = 0
    for term in search.terms:
        if re.fullmatch(f"{ACTION}|{AGE_TEST}|{DATE_TEST}|-quit|-files0-from", term[0]):
            break
        terms.append(term)
        if term == ["-prune"]:
            end = len(terms)
    del terms[end:]
    if not terms:
        return []
    return [[","], *terms, [")"] * (terms.count(["("]) - terms.count([")"]))]


def _by_inode(files: list[_File]) -> list[str]:
    """A test that is true for the protected ones among ``files``."""
    protected = {file.inode for file in files if file.is_protected}
    exceptions = [file for file in files if not file.is_protected]
    test = ["(", "!", *_inside(_ranges({file.inode for file in exceptions} - protected, protected))]
    # These are hard links to protected files, or another file system has the same numbers.
    if ambiguous := [file.path for file in exceptions if file.inode in protected]:
        for pattern in _patterns(ambiguous, [file.path for file in files if file.is_protected]):
            test += ["!", "-path", pattern]
    return [*test, ")"]


def _patterns(included: list[str], excluded: list[str]) -> set[str]:
    """Patterns for ``-path`` that match ``included``, but nothing of ``excluded``. One may cover a whole tree."""
    mixed = {directory for path in excluded for directory in _directories_above(path)}
    patterns = set()
    for path in included:
        tree = next((each for each in _directories_above(path) if each not in mixed), None)
        patterns.add(_escape(path) if tree is None else f"{_escape(tree)}*")
    return patterns


def _directories_above(path: str) -> Iterator[str]:
    """The prefixes of a path that end with a slash, from the shortest on."""
    return (path[: slash.end()] for slash in re.finditer("/", path))


def _escape(path: str) -> str:
    return re.sub(r"[\\*?[]", r"\\\g<0>", path)


def _ranges(included: set[int], excluded: set[int]) -> list[tuple[int, int]]:
    """The first and last numbers of the fewest ranges that cover ``included``, but nothing of ``excluded``."""
    groups = groupby(sorted(included | excluded), key=included.__contains__)
    runs = [list(numbers) for is_included, numbers in groups if is_included]
    return [(run[0], run[-1]) for run in runs]


def _inside(ranges: list[tuple[int, int]]) -> list[str]:
    """A test that a file's inode number is in one of these sorted ranges."""
    if len(ranges) > _FLAT_RANGES:
        middle = len(ranges) // 2
        is_below = ["-inum", f"-{ranges[middle][0]}"]
        return ["(", *is_below, *_inside(ranges[:middle]), "-o", "!", *is_below, *_inside(ranges[middle:]), ")"]
    words = []
    for first, last in ranges:
        if first == last:
            words += ["-inum", str(first), "-o"]
        else:
            words += ["-inum", f"+{first - 1}", "-inum", f"-{last + 1}", "-o"]
    return ["(", *words, "-false", ")"]
