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

_WRAPPERS = frozenset("command env flock nice nohup ssh stdbuf sudo taskset time timeout xargs".split())
"""Programs that run their arguments, and pass on the status."""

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
    """The names of a command's program, and of the words that may be programs whose status it passes on."""
    names = []
    # The number of words up to the program. We do not know which options of a wrapper take a value, or what a
    # variable expands to, so such words are not counted.
    remaining = 1
    for index, word in enumerate(words):
        name = os.path.basename(word)
        previous = words[index - 1] if index else ""
        names.append(name)
        if name == "find":
            actions = [at for at in range(index, len(words)) if words[at] in ("-exec", "-execdir")]
            names += [each for at in actions for each in programs_of(words[at + 1 :])]
        if name in _WRAPPERS_WITH_OPERAND:
            remaining = 2
        elif name in _WRAPPERS or (name == "flux" and "exec" in words[index + 1 : index + 2]):
            remaining = 1
        elif not (name == "exec" or word.startswith(("-", "$")) or "=" in word or previous.startswith("-")):
            remaining -= 1
        if not remaining or (index == 0 and word.startswith("$")):
            break
    return names


def _pairs(words: Sequence[str]) -> set[tuple[str, str]]:
    """The neighboring words of a command that may have a subcommand."""
    if {"command", "flux", "git"}.isdisjoint(programs_of(words)):
        return set()
    return set(pairwise(map(os.path.basename, words)))
