"""The exit statuses other than 0 that correct scripts get from programs as a matter of course."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise

from pytest_flux.system.unpatched import os, signal

_SIGNALED = 128

_ORDINARY_SIGNALS = frozenset(
    _SIGNALED + each
    for each in (
        signal.SIGPIPE,
        signal.SIGHUP,
        signal.SIGINT,
        signal.SIGTERM,
        signal.SIGALRM,
        signal.SIGUSR1,
        signal.SIGUSR2,
    )
)
"""The reader of a pipe has left, or somebody has asked the program to stop, as before a time limit. No crashes."""

_WITH_ANY_STATUS = frozenset({"ls", "mkdir", "rm", "rmdir"})
"""Scripts use these without knowing whether the file exists."""

_QUESTIONS = frozenset(
    """
    [ bzgrep cmp diff egrep expr fgrep fuser grep id lsof mountpoint pgrep pidof printenv ps readlink rg sdiff test
    tty which xzgrep zcmp zdiff zgrep
    """.split()
)
"""Status 1 means "no"."""

_STOPPERS = frozenset({"kill", "killall", "pkill"})
"""Status 1 means that nothing was left to stop."""

_SUBCOMMANDS = frozenset(
    {
        ("command", "-v"),
        ("command", "-V"),
        ("flux", "cancel"),
        ("flux", "pgrep"),
        ("flux", "pkill"),
        ("git", "diff"),
        ("git", "grep"),
        ("job", "cancel"),
        ("job", "kill"),
    }
)
"""Pairs of words that make a command a question or a stopper."""

_TIMED_OUT = (124, _SIGNALED + signal.SIGKILL)
_XARGS_FAILED = 123

_WRAPPERS = {
    "command": "",
    "env": "-C -u --chdir --unset",
    "flock": "-E -w --conflict-exit-code --timeout --wait",
    "nice": "-n --adjustment",
    "nohup": "",
    "ssh": "-B -b -c -D -E -e -F -I -i -J -L -l -m -O -o -p -R -S -W -w",
    "stdbuf": "-e -i -o --error --input --output",
    "sudo": "-C -D -g -h -p -R -r -T -t -U -u --chdir --group --user",
    "taskset": "",
    "time": "-f -o --format --output",
    "timeout": "-k -s --kill-after --signal",
    "xargs": "-a -d -E -I -L -n -P -s --arg-file --delimiter --max-args --max-chars --max-procs",
    "flux exec": "-d -j -r -x --dir --exclude --jobid --rank",
}
"""Programs that run their arguments and pass on the status, with their options whose value may be the next word."""

_WRAPPERS_WITH_OPERAND = frozenset({"flock", "ssh", "taskset", "timeout"})
"""A file, host, mask or duration precedes the program."""

_BROKEN_PIPE = (1, 120)
"""The statuses of a program that ignores SIGPIPE, as Python does, when its reader has left."""

_EARLY_READER = re.compile(
    r"""
    head\b
    | [efz]?grep\b.*\ (?:-[a-zA-Z]*[lmq]|--max-count|--quiet|--silent|--files-with-matches)
    | sed\b.*(?<![a-zA-Z])[qQ]\b
    | [gmn]?awk\b.*\bexit\b
    """,
    re.VERBOSE | re.DOTALL,
)
"""Commands that may exit before the end of their input."""

_STEP_COMMANDS = frozenset({"alloc", "batch", "bulksubmit", "run", "submit", "watch"})
_STEP_COMMANDS_OF_JOB = frozenset({"attach", "status", "wait"})


def is_ordinary(words: Sequence[str], status: int) -> bool:
    """Whether a correct script may get ``status`` from the program with these arguments."""
    names = programs_of(words)
    if status in _ORDINARY_SIGNALS or not _WITH_ANY_STATUS.isdisjoint(names):
        return True
    if "timeout" in names and status in _TIMED_OUT:
        return True
    if status == 1 or ("xargs" in names and status == _XARGS_FAILED):
        return not (_QUESTIONS | _STOPPERS).isdisjoint(names) or not _SUBCOMMANDS.isdisjoint(_pairs(words))
    return False


def is_broken_pipe(status: int, reader: Sequence[str]) -> bool:
    """Whether ``status`` may only mean that a later command of the pipeline has stopped reading."""
    if status not in _BROKEN_PIPE or not reader:
        return False
    return bool(_EARLY_READER.match(" ".join([os.path.basename(reader[0]), *reader[1:]])))


def reports_a_step(words: Sequence[str]) -> bool:
    """Whether a command has the status of a job in the current instance, or of its rejected submission."""
    names = [os.path.basename(word) for word in words]
    if "flux" not in programs_of(words):
        return False
    first, second, *_ = [*names[names.index("flux") + 1 :], "", ""]
    return first in _STEP_COMMANDS or (first == "job" and second in _STEP_COMMANDS_OF_JOB)


def programs_of(words: Sequence[str]) -> list[str]:
    """The names of a command's program, and of the programs whose status it passes on."""
    return [os.path.basename(each[0]) for each in _commands_of(words)]


def _commands_of(words: Sequence[str]) -> list[Sequence[str]]:
    """A command, followed by those that it runs as a wrapper."""
    commands = []
    while words:
        commands.append(words)
        name = os.path.basename(words[0])
        if name == "find":
            actions = [at for at, word in enumerate(words) if word in ("-exec", "-execdir")]
            return [words, *(each for at in actions for each in _commands_of(words[at + 1 :]))]
        if name == "flux" and "exec" in words[1:2]:
            name, words = "flux exec", words[1:]
        words = _wrapped_command(name, words[1:]) if name in _WRAPPERS else ()
    return commands


def _wrapped_command(wrapper: str, arguments: Sequence[str]) -> Sequence[str]:
    with_value = _WRAPPERS[wrapper].split()
    operands = int(wrapper in _WRAPPERS_WITH_OPERAND)
    position = 0
    while position < len(arguments):
        word = arguments[position]
        if word.startswith("-"):
            # In a group of short options, such as -0n, the first one with a value takes the rest of the word.
            letters = [at for at, letter in enumerate(word) if f"-{letter}" in with_value]
            is_last_letter = not word.startswith("--") and letters[:1] == [len(word) - 1]
            position += word in with_value or is_last_letter
        elif operands:
            operands -= 1
        elif not re.match(r"\w+=", word):
            break
        position += 1
    # These two give their command to a shell, so it is often a single word.
    if wrapper in ("ssh", "flock") and re.fullmatch(r"[^;&|\n]*", text := " ".join(arguments[position:])):
        return text.split()
    return arguments[position:]


def _pairs(words: Sequence[str]) -> set[tuple[str, str]]:
    """The neighboring words of the commands that may have a subcommand."""
    commands = [each for each in _commands_of(words) if os.path.basename(each[0]) in ("command", "flux", "git")]
    return {pair for each in commands for pair in pairwise(map(os.path.basename, each))}
