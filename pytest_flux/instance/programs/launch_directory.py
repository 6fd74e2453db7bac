"""Keep the function of a stand-in from applying the arguments of a launch to pytest's directory.

The function runs in a thread of the test, and a thread has no working directory of its own. Correct functions rely on
that: they start a helper of the project, or append to a log beside the test. So we act only on the launch's own
arguments, whose relative paths start at the launch's directory.
"""

from __future__ import annotations

import errno
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property

from pytest_flux.instance import direct_children
from pytest_flux.instance.programs.call import Call
from pytest_flux.sandbox import own_directory
from pytest_flux.sandbox.link_guard import watch_changes
from pytest_flux.sandbox.view import Sandbox
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.unpatched import os


class LaunchDirectory:
    """The directory of a call. ``sandbox`` is the directory of the sandbox in which it was made, or empty."""

    def __init__(self, call: Call, sandbox: str) -> None:
        self._call = call
        self._sandbox = sandbox
        # The function may edit the list.
        self._argv = list(call.argv)
        self._test_directory = ""
        # If the test has removed its directory, there is nothing left to change.
        with suppress(FileNotFoundError):
            self._test_directory = os.getcwd()

    @contextmanager
    def applying(self) -> Iterator[None]:
        """In this block, this thread runs the functions of the launch."""
        direct_children.wrap_popen()
        acting_for.default_cwd = self._default_cwd
        if self._test_directory not in ("", self._call.cwd) and self._relative_arguments():
            watch_changes()
            acting_for.check_change = self._check_change
        try:
            yield
        finally:
            acting_for.default_cwd = acting_for.check_change = None

    @cached_property
    def _located(self) -> str:
        """Where the test's process finds the directory."""
        if self._sandbox in ("", own_directory()):
            return self._call.cwd
        return Sandbox(self._sandbox).locate(self._call.cwd)

    def _default_cwd(self, command: object, is_in_sandbox: bool) -> str | None:
        """The directory for a program that is started without one; None for pytest's."""
        words = _words_of(command)
        if not (_repeats(words, self._argv) or _repeats(words, self._call.argv)):
            return None
        return self._call.cwd if is_in_sandbox else self._located

    def _relative_arguments(self) -> list[str]:
        """Also the value of each ``--output=FILE`` and ``of=FILE``."""
        words = [word for argument in self._argv[1:] for word in (argument, argument.partition("=")[2])]
        return [word for word in words if word and not os.path.isabs(word)]

    @cached_property
    def _mistaken_places(self) -> dict[str, str]:
        """The files that the arguments name in pytest's directory but not in the launch's, each with its argument."""
        arguments = self._relative_arguments()
        meant = {place for each in arguments for place in _places(self._located, each)}
        return {
            place: each for each in arguments for place in _places(self._test_directory, each) if place not in meant
        }

    def _check_change(self, event: str, place: str) -> None:
        argument = self._mistaken_places.get(place)
        # These two events leave an existing directory as it is.
        if argument is None or (event in ("open", "os.mkdir") and os.path.isdir(place)):
            return
        remedy = f"Path(call.cwd, {argument!r})"
        if self._located != self._call.cwd:
            remedy = f"flux_instance.path({remedy})"
        raise PermissionError(
            errno.EACCES,
            f"program({self._argv[0]!r}): the function runs in pytest's directory, and would change {place}, but the "
            f"argument {argument!r} names a file in {self._call.cwd}; use {remedy}",
        )


def _places(directory: str, path: str) -> tuple[str, str]:
    """The real path of a file, and that of the link to it, if it is one."""
    parent, name = os.path.split(os.path.join(directory, path).rstrip("/"))
    entry = os.path.normpath(os.path.join(os.path.realpath(parent), name))
    return os.path.realpath(entry), entry


def _words_of(command: object) -> list[str]:
    """The words of the first argument of ``subprocess.run``; none if that is invalid, which it reports itself."""
    with suppress(TypeError, ValueError):
        if isinstance(command, (str, bytes)):
            return shlex.split(os.fsdecode(command))
        if isinstance(command, (list, tuple)):
            return [os.fsdecode(word) for word in command]
    return []


def _repeats(words: list[str], argv: list[str]) -> bool:
    """Whether a command is ``argv`` or a tail of it. The program may have got its full path, as from ``which()``."""
    if not 0 < len(words) <= len(argv):
        return False
    program, *arguments = argv[-len(words) :]
    is_full_path = os.path.isabs(words[0]) and os.path.basename(words[0]) == os.path.basename(program)
    return words[1:] == arguments and (words[0] == program or is_full_path)
