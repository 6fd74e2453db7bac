"""Find the program in a task's command, and replace it if it is a path that has a stand-in.

PATH cannot redirect ``./solver`` or ``/site/bin/solver``, and the file at that path is not ours to create or replace.
So the job shell changes the command just before it starts the task. The jobspec stays as it was submitted.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping, Sequence
from itertools import dropwhile

from pytest_flux.environment.login_shell import kept_directories
from pytest_flux.environment.stand_ins.stand_in import BY_PATH_SUFFIX, REPLACES_SUFFIX
from pytest_flux.sandbox.inside import find_original

_SHELLS = ("sh", "bash", "dash")
_MORE_THAN_ONE_COMMAND = r"[$`;|()\n]|(?<![<>])&"


def with_path_stand_in(command: Sequence[str], environ: Mapping[str, str], cwd: str) -> list[str]:
    """Return ``command``, with the executable of a stand-in in place of the path that it stands for."""
    words, program = list(command), program_of(command)
    executable = _stand_in_for(program, environ, cwd) if "/" in program else None
    executable = executable or find_original(program, environ, cwd)
    if executable is None:
        return words
    if _is_shell_command(words):
        as_word = rf"""(?<!\S)(["']?){re.escape(program)}\1(?!\S)"""
        words[2] = re.sub(as_word, lambda _: shlex.quote(executable), words[2], count=1)
    else:
        words[words.index(program)] = executable
    return words


def _stand_in_for(path: str, environ: Mapping[str, str], cwd: str) -> str | None:
    """The newest stand-in whose path leads to the same place as ``path``, if both start at ``cwd``."""

    def directory_of(file: str) -> str:
        return os.path.realpath(os.path.join(cwd, os.path.dirname(file)))

    for directory in kept_directories(environ):
        executable = os.path.join(directory, os.path.basename(path) + BY_PATH_SUFFIX)
        try:
            if directory_of(os.readlink(executable + REPLACES_SUFFIX)) == directory_of(path):
                return executable
        except OSError, ValueError:
            continue
    return None


def program_of(command: Sequence[str]) -> str:
    """The program that a command runs, seen through ``sh -c``, ``exec`` and ``env``; empty if that is not certain."""
    if _is_shell_command(command):
        try:
            command = [] if re.search(_MORE_THAN_ONE_COMMAND, command[2].strip()) else shlex.split(command[2])
        except ValueError:
            return ""
    return next(dropwhile(_is_prefix, command), "")


def _is_prefix(word: str) -> bool:
    name, is_assignment, _ = word.partition("=")
    return name.isidentifier() and name != "PATH" if is_assignment else os.path.basename(word) in ("env", "exec")


def _is_shell_command(command: Sequence[str]) -> bool:
    return len(command) == 3 and os.path.basename(command[0]) in _SHELLS and command[1] == "-c"
