"""Learn of the programs that this process starts with ``subprocess``, and of the mark that each one gets.

A program that changes its title overwrites its environment, and then looks like one that never had a mark. Only its
start tells the two apart. The audit event of ``Popen`` comes too early to name the process, so we wrap the class.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, wraps
from typing import Any, Protocol
from weakref import WeakValueDictionary

from pytest_flux.environment.environ_changes import IMPLICIT
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.system import process_table
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.unpatched import os, subprocess

# The positions of ``cwd`` and ``env`` among the arguments of Popen.
_CWD, _ENV = 9, 10


class Watcher(Protocol):
    """Wants to know the children that have its mark."""

    def note_child(self, child: subprocess.Popen[Any]) -> None:
        """Record a program that has just started."""


_watchers: WeakValueDictionary[str, Watcher] = WeakValueDictionary()
_plain_starts = 0


def count_plain_starts() -> int:
    """How many programs have inherited a test's instance, without ``run()``, ``env`` or ``environ()``."""
    return _plain_starts


def watch(mark: str, watcher: Watcher) -> None:
    """For as long as ``watcher`` exists, tell it of each child whose STARTED_BY is ``mark``."""
    _watchers[mark] = watcher
    wrap_popen()


@cache
def wrap_popen() -> None:
    """From now on, note each child, and let ``acting_for.default_cwd`` choose its directory."""
    # A test may have replaced the class by now. That of our private copy derives from the original.
    popen: Any = subprocess.Popen.__mro__[-2]
    start = popen.__init__

    @wraps(start)
    def start_and_note(child: subprocess.Popen[Any], /, *arguments: Any, **keywords: Any) -> None:  # noqa: ANN401
        __tracebackhide__ = True
        global _plain_starts  # noqa: PLW0603 - there is one Popen
        if acting_for.default_cwd is not None and len(arguments) <= _CWD and keywords.get("cwd") is None:
            keywords["cwd"] = acting_for.default_cwd(arguments[0] if arguments else keywords.get("args"), False)
        start(child, *arguments, **keywords)
        environ = arguments[_ENV] if len(arguments) > _ENV else keywords.get("env")
        _plain_starts += IMPLICIT in (os.environ if environ is None else list(environ))
        watcher = _watchers.get(_mark_in(os.environ if environ is None else environ))
        # A test's patch may have made up the id.
        if watcher is not None and process_table.parent_of(child.pid) == os.getpid():
            watcher.note_child(child)

    popen.__init__ = start_and_note


def _mark_in(environ: Mapping[Any, Any]) -> str:
    """Popen accepts bytes as well as strings."""
    return next((os.fsdecode(environ[name]) for name in environ if os.fsdecode(name) == STARTED_BY), "")
