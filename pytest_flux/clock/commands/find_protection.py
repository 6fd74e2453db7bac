"""The expression with which find(1) tells the files of ``clock/following/protected_files.py`` from others.

find cannot read when a file was created, so the exact check takes a process for each file. We avoid it where we can.
"""

from __future__ import annotations

import re
from itertools import takewhile

from pytest_flux.clock.commands.common import find_real_command
from pytest_flux.clock.commands.converter import Converter
from pytest_flux.clock.commands.date import as_date
from pytest_flux.system.unpatched import os, subprocess

_MOST_UNCHANGED = 2000
"""We give up after so many older files, because the user's own search may skip most of a large tree."""


def protection_test(arguments: list[str], converter: Converter) -> list[str]:
    """A test that is true for the protected files; empty if this search cannot reach any."""
    files = converter.protected_files()
    options = list(takewhile(re.compile(r"-[HLP]$|-O\d+$").match, arguments))
    roots = list(takewhile(re.compile(r"(?!-.|[(!]$)").match, arguments[len(options) :])) or ["."]
    follows_links = "-L" in options or "-follow" in arguments
    test = ["-exec", *files.check_command("{}", follows_links=follows_links), ";"]
    if not {"-files0-from", "-D", "--"}.isdisjoint(arguments):
        # We do not know the starting points.
        return test
    if not follows_links and all(files.is_own(root) and files.is_own(os.path.realpath(root)) for root in roots):
        return []
    is_unchanged = ["!", "-newerct", as_date(files.start)]
    if not follows_links and not any(map(files.overlaps_own, roots)):
        test = ["(", *is_unchanged, "-o", *test, ")"]
    if _are_changed_files_new(roots, files.start, ["-L"] if follows_links or "-H" in options else []):
        test = ["(", *is_unchanged, "-o", "-type", "d", ")", *test]
    return ["(", *test, ")"]


def _are_changed_files_new(roots: list[str], start: int, links: list[str]) -> bool:
    """Whether all files that have changed since ``start``, except for directories, were also created since then."""
    find, stat = find_real_command("find"), find_real_command("stat")
    if not (find and stat):
        return False
    show_creation = ["-exec", stat, *links, "-c", "%.9W", "--", "{}", "+"]
    argv = [find, *links, *roots, "!", "-newerct", as_date(start), "-printf", r"unchanged\n"]
    argv += ["-o", "!", "-type", "d", *show_creation]
    unchanged = 0
    with subprocess.Popen(argv, env={}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as search:
        for line in search.stdout or ():
            created = line.strip().replace(".", "")
            if created == "unchanged" and unchanged < _MOST_UNCHANGED:
                unchanged += 1
            elif not created.isdigit() or int(created) <= start:
                search.kill()
                return False
    return search.returncode == 0


def choose(protected: list[str], real: list[str], virtual: list[str]) -> list[str]:
    """The test ``real`` for protected files, and ``virtual`` for others. Files are checked only if the two differ."""
    if not protected:
        return virtual
    return ["(", *virtual, "(", *real, "-o", "!", *protected, ")", "-o", *real, *protected, ")"]
