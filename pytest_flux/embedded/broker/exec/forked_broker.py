"""Start the brokers of nested instances by forking, if the instance has a virtual clock.

The task of ``flux batch`` is ``flux broker``. A new interpreter needs a fifth of a second to import what the process
of a job shell has imported already, and a test with many batch jobs would spend most of its time on that. Without a
virtual clock the task is executed as usual: programs can see how long an instance takes to start, and flux-core's
takes longer still.

A forked broker inherits the module variables of the enclosing broker. :func:`_forget` resets those that depend on
the environment. Its ``/proc/PID/cmdline`` and ``/proc/PID/environ`` are those of the enclosing broker.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Mapping
from functools import cache, partial

from pytest_flux import pedantic
from pytest_flux.protocol.fluid import wants_ascii, write_ascii
from pytest_flux.reactor.program import PYTHON_IGNORES, Program
from pytest_flux.system.current_process import FIRST_OTHER, open_descriptors
from pytest_flux.system.program_exit import exit_after

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

_INHERITED_FRAMES = 50
_CachedFunction = type(cache(print))

_mains: dict[str, Callable[[list[str]], int]] = {}


def enable(command: str, main: Callable[[list[str]], int]) -> None:
    """Let tasks call ``main`` instead of executing ``command broker``, where ``command`` is a path."""
    _mains[command] = main


def replacements(program: Program, descriptors: Collection[int]) -> Mapping[str, Callable[[], NoReturn]]:
    """Return the functions that can replace a task's executable, by path. The task keeps ``descriptors`` open."""
    if list(program.argv[1:2]) != ["broker"]:
        return {}
    return {path: partial(exit_after, partial(_run, main, program, descriptors)) for path, main in _mains.items()}


def _run(main: Callable[[list[str]], int], program: Program, descriptors: Collection[int]) -> int:
    # If inherited garbage were collected, its sockets would close descriptors whose numbers we have reused.
    gc.freeze()
    for descriptor in open_descriptors():
        if descriptor >= FIRST_OTHER and descriptor not in descriptors:
            os.close(descriptor)
    for signum in PYTHON_IGNORES:
        signal.signal(signum, signal.SIG_IGN)
    os.environ.clear()
    os.environ.update(program.environ)
    time.tzset()
    write_ascii(wants_ascii(os.environ))
    sys.setrecursionlimit(sys.getrecursionlimit() + _INHERITED_FRAMES)
    _forget()
    return main(list(program.argv[2:]))


def _forget() -> None:
    """Reset what the enclosing broker has found out about its processors, its environment and its descriptors."""
    _mains.clear()
    pedantic.races = pedantic.report = None
    for name, module in list(sys.modules.items()):
        if name.startswith("pytest_flux."):
            for value in vars(module).values():
                if type(value) is _CachedFunction:
                    value.cache_clear()
