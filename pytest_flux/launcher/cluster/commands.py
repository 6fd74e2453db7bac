"""Whether a command from a site's configuration can run on this machine."""

from __future__ import annotations

import re
import shlex
from collections.abc import Sequence
from itertools import dropwhile, takewhile

from pytest_flux.system.unpatched import os, shutil

_SHELLS = ("sh", "ash", "bash", "csh", "dash", "ksh", "tcsh", "zsh")

_INTERPRETERS = {
    **dict.fromkeys(_SHELLS, ("-o", "+o", "-O", "--rcfile", "--init-file")),
    **dict.fromkeys(("python", "platform-python"), ("-W", "-X")),
    **dict.fromkeys(("perl", "ruby"), ("-I",)),
    **dict.fromkeys(("lua", "tclsh", ".", "source"), ()),
    "run-parts": ("-a", "--arg", "-u", "--umask", "--regex"),
}
"""Programs whose first operand is a script, each with its options that take a separate value."""

_WRAPPERS = {
    **dict.fromkeys(("exec", "nohup", "setsid"), ()),
    "env": ("-u", "--unset", "-C", "--chdir"),
    "flock": ("-w", "--wait", "--timeout", "-E", "--conflict-exit-code"),
    "ionice": ("-c", "-n"),
    "nice": ("-n", "--adjustment"),
    "stdbuf": ("-i", "-o", "-e"),
    "sudo": ("-u", "--user", "-g", "--group"),
    "timeout": ("-k", "--kill-after", "-s", "--signal"),
}
"""Programs whose operands are another command, likewise."""

_PREPARATIONS = ("cd", "echo", "export", "set", "ulimit", "umask", "unset")

_MAX_LEVELS = 8
_MAX_LINE = 4096


def is_installed(command: Sequence[str]) -> bool:
    """Whether the program exists here, and so does the script or command that it would run for the site."""
    return _is_runnable(command, _MAX_LEVELS)


def _has_operand(command: Sequence[str], levels: int) -> bool:
    """Whether the script or command in the arguments exists. True if there is none, or if we cannot tell."""
    name, arguments = re.sub(r"(?<=[a-z])[\d.]+$", "", os.path.basename(command[0])), command[1:]
    if name == "flux" and arguments:
        if arguments[0] != "python":
            # Older sites run their scripts with `flux perilog-run`, which needs the IMP.
            return arguments[0] != "perilog-run"
        name, arguments = "python", arguments[1:]
    if name in _WRAPPERS:
        operands = _without_assignments(_split_options(arguments, _WRAPPERS[name])[1])
        # The first operand of timeout is the duration, and that of flock is the lock file.
        operands = operands[1:] if name in ("timeout", "flock") else operands
        if name == "flock" and operands and operands[0] in ("-c", "--command"):
            return _has_operand(["sh", "-c", *operands[1:]], levels)
        return not operands or not levels or _is_runnable(operands, levels - 1)
    if name not in _INTERPRETERS:
        return True
    flags, operands = _split_options(arguments, _INTERPRETERS[name])
    if not operands:
        return True
    if name in _SHELLS and "c" in flags:
        words = _first_command(operands[0])
        # A word without a slash may be a builtin or a keyword.
        if words and levels and "/" in words[0]:
            return _is_runnable(words, levels - 1)
        return not words or not levels or _has_operand(words, levels - 1)
    is_inline = name not in _SHELLS and not {*flags}.isdisjoint("cm" if "python" in name else "eE")
    return is_inline or os.path.exists(operands[0]) or shutil.which(operands[0]) is not None


def _is_runnable(command: Sequence[str], levels: int) -> bool:
    program = os.path.basename(command[0])
    is_found = program == "flux" or (program != "flux-imp" and shutil.which(command[0]) is not None)
    return is_found and _has_operand(command, levels)


def _split_options(arguments: Sequence[str], with_value: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the letters of the leading short options, and the operands."""
    flags, place = "", 0
    while place < len(arguments) and (word := arguments[place]).startswith(("-", "+")):
        if re.fullmatch(r"-[A-Za-z]+", word) and word[:2] not in with_value:
            flags += word[1:]
        # In `bash -euo pipefail`, the last letter takes the value.
        takes_value = word in with_value or ("-o" in with_value and re.fullmatch(r"-[a-z]+o", word))
        place += 2 if takes_value else 1
    return flags, arguments[place:]


def _first_command(line: str) -> Sequence[str]:
    """The words of a shell's first command that does more than prepare for the next, such as ``cd``."""
    directory = ""
    for text, separator in re.findall(r"([^;&|<>()\n]*)(&&|.|$)", line[:_MAX_LINE], re.DOTALL):
        try:
            words = _without_assignments(shlex.split(text, comments=True))
        except ValueError:
            break
        # We cannot tell what the shell would expand a word to.
        plain = list(takewhile(lambda word: not re.search(r"[$`*?~]", word), words))
        if separator not in ("&&", ";", "\n") or (words and words[0] not in _PREPARATIONS):
            return [path if os.path.isfile(path := os.path.join(directory, word)) else word for word in plain]
        if plain[:1] == ["cd"]:
            if len(plain) != 2:
                break
            directory = os.path.join(directory, plain[1])
    return []


def _without_assignments(words: Sequence[str]) -> Sequence[str]:
    return list(dropwhile(re.compile(r"\w+=").match, words))
