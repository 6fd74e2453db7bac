"""Fork the tasks that are our own Python programs, instead of executing them, if the instance has a virtual clock.

These are ``flux broker``, which is the task of ``flux batch``, and stand-in programs. A new interpreter must start,
and import what the process of a job shell has imported already, and a test in virtual time would spend half of its
time on that. Without a virtual clock all tasks are executed: programs can see how long an instance takes to start,
and flux-core's takes longer still.

A forked task has its own environment, directory, limits and descriptors, but its ``/proc/PID/cmdline`` and
``/proc/PID/environ`` are those of the enclosing broker. It also inherits that broker's module variables, so
:func:`_run_broker` resets those that depend on the process.
"""

from __future__ import annotations

import gc
import os
import signal
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from typing import NoReturn

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.boot.bizcard import Bizcard
from pytest_flux.embedded.broker.resource import discovery
from pytest_flux.environment.stand_ins import stand_in
from pytest_flux.protocol.fluid import wants_ascii, write_ascii
from pytest_flux.reactor.program import PYTHON_IGNORES, Program
from pytest_flux.system.current_process import FIRST_OTHER, keep_to_ourselves, open_descriptors
from pytest_flux.system.optional_features import name_process
from pytest_flux.system.program_exit import exit_after

_INHERITED_FRAMES = 50

_brokers: dict[str, Callable[[Sequence[str]], int]] = {}
_environs: list[Mapping[str, str]] = []
"""The environment of the last broker that this process has forked, if any."""


def enable(flux: str, main: Callable[[Sequence[str]], int]) -> None:
    """Fork tasks from now on. ``main`` runs a broker, in place of the ``flux`` command at the path ``flux``."""
    _brokers[flux] = main


def replacement(program: Program, descriptors: Collection[int], path: str) -> Callable[[], NoReturn] | None:
    """Return the function that can replace the executable at ``path``, if any. It keeps ``descriptors`` open."""
    if path in _brokers and list(program.argv[1:2]) == ["broker"]:
        _prepare_for_broker(program.environ)
        main = partial(_run_broker, _brokers[path], program)
        signals = []
    elif _brokers and os.path.islink(link := path + stand_in.LINK_SUFFIX) and os.access(path, os.X_OK):
        argv = [os.path.basename(path), *program.argv[1:]]
        with open(path + stand_in.SIGNALS_SUFFIX, "rb") as file:
            signals = list(map(int, file.read().split()))
        main = partial(stand_in.main, os.readlink(link), argv, signals, dict(program.environ))
    else:
        return None
    return partial(exit_after, partial(_run, main, program, descriptors, signals))


def _prepare_for_broker(environ: Mapping[str, str]) -> None:
    """Do once, before the fork, what would cost each of a hundred brokers time and private memory."""
    if not _environs:
        import pytest_flux.embedded.broker.core.node_socket  # noqa: F401

        # This compiles the patterns for business cards.
        Bizcard.decode(Bizcard("", ("ipc://",), machine="").encode())
    # The process of a job shell does not need its own environment.
    previous = _environs.pop() if _environs else dict(os.environ)
    for name in previous.keys() - environ.keys():
        del os.environ[name]
    os.environ.update({name: value for name, value in environ.items() if previous.get(name) != value})
    _environs.append(environ)


def _run(main: Callable[[], int], program: Program, descriptors: Collection[int], signals: list[int]) -> int:
    # The task counts as started once the descriptors are closed, and can then get a signal that it reacts to.
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    # If inherited garbage were collected, its sockets would close descriptors whose numbers we have reused.
    gc.freeze()
    for descriptor in open_descriptors():
        if descriptor >= FIRST_OTHER and descriptor not in descriptors:
            os.close(descriptor)
    for signum in PYTHON_IGNORES:
        signal.signal(signum, signal.SIG_IGN)
    name_process(os.path.basename(program.argv[0]))
    return main()


def _run_broker(main: Callable[[Sequence[str]], int], program: Program) -> int:
    time.tzset()
    write_ascii(wants_ascii(os.environ))
    sys.setrecursionlimit(sys.getrecursionlimit() + _INHERITED_FRAMES)
    _brokers.clear()
    _environs.clear()
    races.active = pedantic.report = None
    discovery.forget()
    keep_to_ourselves()
    return main(program.argv[2:])
