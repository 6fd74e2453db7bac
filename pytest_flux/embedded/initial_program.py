"""Find the initial program of an instance from the words of a command line, as flux-core's broker does."""

from __future__ import annotations

import stat
from collections.abc import Sequence

from pytest_flux.system.optional_features import forbids_programs
from pytest_flux.system.unpatched import open, os

_LONGEST_FIRST_LINE = 256


def shell() -> str:
    """The shell that runs command strings."""
    return os.environ.get("SHELL", "/bin/bash")


def _user_shells() -> set[str]:
    try:
        with open("/etc/shells", encoding="utf-8", errors="replace") as file:
            lines = [line.partition("#")[0].strip() for line in file]
    except OSError:
        lines = ["/bin/sh", "/bin/csh"]
    paths = {line for line in lines if line.startswith("/") and os.path.basename(line) not in ("true", "false")}
    return paths | {os.path.basename(path) for path in paths}


def is_interactive(command: Sequence[str]) -> bool:
    """Whether the initial program is an interactive shell: no command, or just the name of a login shell."""
    return not command or (len(command) == 1 and command[0] in _user_shells())


def _is_program_file(word: str) -> bool:
    if any(character.isspace() for character in word) and not os.path.isabs(word):
        # Treat words with blanks, such as "ls -l", as a command line, even if a file has that name by chance. Only
        # absolute paths may contain blanks: the script of a batch job is in TMPDIR, whose path may contain blanks.
        return False
    try:
        return stat.S_ISREG(os.stat(word).st_mode) and os.access(word, os.X_OK | os.R_OK)
    except OSError:
        return False


def initial_program(command: Sequence[str]) -> list[str]:
    """The argv of the initial program. A single word that is not a program is run as a command by the shell."""
    if not command:
        return [shell()]
    interpreter = _interpreter(command[0])
    if interpreter or len(command) > 1 or is_interactive(command) or _is_program_file(command[0]):
        return [*interpreter, *command]
    return [shell(), "-c", command[0]]


def _interpreter(path: str) -> list[str]:
    """The interpreter for a script on a file system that forbids programs; empty for all other programs.

    Scripts of batch jobs may need it: they are below TMPDIR, which may be mounted with noexec.
    """
    try:
        is_script = os.path.isabs(path) and os.stat(path).st_mode & 0o100
        if not is_script or not forbids_programs(os.path.dirname(path)):
            return []
        with open(path, "rb") as file:
            first_line = os.fsdecode(file.readline(_LONGEST_FIRST_LINE))
    except OSError:
        return []
    # Split once: the kernel passes everything after the interpreter as one argument.
    return first_line[2:].strip().split(maxsplit=1) if first_line.startswith("#!") else []
