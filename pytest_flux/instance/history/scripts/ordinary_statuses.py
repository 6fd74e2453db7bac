"""The exit statuses other than 0 that correct scripts get from programs as a matter of course."""

from __future__ import annotations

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

_STEP_COMMANDS = frozenset({"alloc", "batch", "bulksubmit", "run", "submit", "watch"})
_STEP_COMMANDS_OF_JOB = frozenset({"attach", "status", "wait"})


def is_ordinary(words: Sequence[str], status: int) -> bool:
    """Whether a correct script may get ``status`` from the program with these arguments."""
    names = _programs(words)
    if status in _ORDINARY_SIGNALS or not _WITH_ANY_STATUS.isdisjoint(names):
        return True
    if "timeout" in names and status in _TIMED_OUT:
        return True
    if status == 1 or ("xargs" in names and status == _XARGS_FAILED):
        return not (_QUESTIONS | _STOPPERS).isdisjoint(names) or not _SUBCOMMANDS.isdisjoint(_pairs(words))
    return False


def reports_a_step(words: Sequence[str]) -> bool:
    """Whether a command has the status of a job in the current instance, or of its rejected submission."""
    names = [os.path.basename(word) for word in words]
    if "flux" not in _programs(words):
        return False
    first, second, *_ = [*names[names.index("flux") + 1 :], "", ""]
    return first in _STEP_COMMANDS or (first == "job" and second in _STEP_COMMANDS_OF_JOB)


def _programs(words: Sequence[str]) -> list[str]:
    """The name of the program. We do not know the options of a wrapper, so each of its arguments may be one."""
    names = [os.path.basename(word) for word in words]
    if names[0] in _WRAPPERS or names[:2] == ["flux", "exec"]:
        return names
    return names[:1]


def _pairs(words: Sequence[str]) -> set[tuple[str, str]]:
    """The neighboring words of a command that may have a subcommand."""
    if {"command", "flux", "git"}.isdisjoint(_programs(words)):
        return set()
    return set(pairwise(map(os.path.basename, words)))
