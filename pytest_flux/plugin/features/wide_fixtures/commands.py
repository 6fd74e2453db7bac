"""Record which commands of a teardown were given an instance. Only those can fail because it was replaced.

An error does not include the environment of its command, and a block may have ended by the time we see it. So an
audit hook looks at each command as it starts. Unlike a patch of ``Popen``, that cannot conflict with other patches.
"""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from pytest_flux.environment import dead_uri
from pytest_flux.system.unpatched import os

# All sockets of an instance are in one directory.
_SOCKET_DIRECTORY = re.compile(r"(?:local|ssh)://.*/")
_FLUX_COMMAND = re.compile(r"(?:(?:do|exec|env|\w+=\S*|timeout \S+|xargs(?: -\w+)*)\s+)*(?:\S*/)?flux\s")
# Comments, line continuations and redirections that cannot fail.
_HARMLESS_SYNTAX = re.compile(r"^\s*#.*|\\\n|[&\d]?>\s*(?:/dev/null|&\d)", re.MULTILINE)
_HARMLESS_COMMAND = re.compile(r"set -[ex]+|(?:echo|for)\s.*|do|done")
_recording: list[Commands] = []


class Commands:
    """The commands that have started during :meth:`recording`. The instances at ``other_uris`` do not count.

    A path in one of the ``rundirs`` counts like an address, because it disappears with its instance. If the teardown
    ``is_outside`` the block of its setup, a `flux` command without an address counts too.
    """

    def __init__(self, other_uris: Iterable[str], rundirs: Collection[str], *, is_outside: bool = False) -> None:
        self._is_outside = is_outside
        self._rundirs = rundirs
        self._others = _directories_in(other_uris)
        self._started: list[tuple[list[str], bool]] = []

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the commands of all threads."""
        _install_hook()
        _recording.append(self)
        try:
            yield
        finally:
            _recording.remove(self)

    def add(self, words: list[str], environ: Mapping[str, str]) -> None:
        """Note a command with these arguments and this environment."""
        # This variable may name an instance further out than the enclosing one, and never comes alone.
        values = _words([value for name, value in environ.items() if name != "FLUX_START_URI"])
        has_path = any(rundir in word for word in words for rundir in self._rundirs)
        has_address = bool(_directories_in([*words, *values]) - self._others)
        self._started.append((words, has_path or has_address or self._has_lost_address(words, environ)))

    def _has_lost_address(self, words: list[str], environ: Mapping[str, str]) -> bool:
        uri = environ.get("FLUX_URI")
        is_inherited = uri == os.environ.get("FLUX_URI")
        return self._is_outside and is_inherited and (not uri or dead_uri.is_dead(uri)) and _runs_flux(words)

    def lacked_flux(self, error: BaseException) -> bool:
        """Whether `flux` was not found, because only the block had put it on PATH."""
        is_missing = self._is_outside and isinstance(error, FileNotFoundError) and error.filename == "flux"
        return is_missing and any(words[:1] == ["flux"] and counts for words, counts in self._started)

    def had_no_instance(self, error: BaseException) -> bool:
        """Whether we saw the command of a ``SubprocessError`` start, and never with the address of an instance."""
        words = _words(getattr(error, "cmd", ()))
        # With shell=True, the name of the shell comes first.
        return {has_instance for started, has_instance in self._started if started[-len(words) :] == words} == {False}


def _runs_flux(words: list[str]) -> bool:
    """Whether the exit status is that of `flux`."""
    match words:
        case [program, *_] if os.path.basename(program) == "flux":
            return True
        case [shell, flags, script, *_] if shell.endswith("sh") and flags.endswith("c"):
            return _only_flux_can_fail(script)
    return _FLUX_COMMAND.match(" ".join(words)) is not None


def _only_flux_can_fail(script: str) -> bool:
    """Anything else in a shell script may be a check or a mistake, so when in doubt, its error stays an error."""
    script = _HARMLESS_SYNTAX.sub("", script)
    if any(text in script for text in ("<", ">", "${")):
        return False
    commands = [each for each in map(str.strip, re.split(r"[;|&\n]", script)) if each and not _is_harmless(each)]
    return bool(commands) and all(map(_FLUX_COMMAND.match, commands))


def _is_harmless(command: str) -> bool:
    if command.startswith("cd /"):
        return os.path.isdir(command.removeprefix("cd "))
    return _HARMLESS_COMMAND.fullmatch(command) is not None


def _directories_in(strings: Iterable[str]) -> set[str]:
    return {directory for string in strings for directory in _SOCKET_DIRECTORY.findall(string)}


def _words(command: object) -> list[str]:
    words = command if isinstance(command, (list, tuple)) else [command]
    return [os.fsdecode(word) if isinstance(word, (bytes, os.PathLike)) else str(word) for word in words]


@functools.cache
def _install_hook() -> None:
    """Python cannot remove an audit hook, so only the runs that replace an instance get this one."""

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if _recording and event == "subprocess.Popen":
            _, argv, _, environ = arguments
            # The teardown of a fixture includes those of its dependents.
            for commands in _recording[:]:
                commands.add(_words(argv), os.environ if environ is None else environ)

    sys.addaudithook(audit)
