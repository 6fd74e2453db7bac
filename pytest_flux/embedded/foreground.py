"""Run the user's command from a program of ours that takes its place as the initial program.

The command gets signals as if it ran alone. It is in the process group of this program. A terminal sends signals to
the whole group. A broker does the same if it has created the group for this program. Otherwise, the broker sends
signals only to this program, which passes them on to the command.
"""

from __future__ import annotations

from collections.abc import Sequence

from pytest_flux.embedded.initial_program import initial_program
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import os, signal, subprocess

_FROM_TERMINAL = (signal.SIGINT, signal.SIGQUIT)
_FROM_BROKER = (signal.SIGHUP, signal.SIGTERM)


def run_in_foreground(command: Sequence[str]) -> int:
    """Run the command as a broker runs an initial program. Return the exit code that a shell would show."""
    argv = initial_program(command)
    leads_group = os.getpgrp() == os.getpid()
    # Use handlers instead of SIG_IGN, which the command would inherit.
    for signum in (*_FROM_TERMINAL, *_FROM_BROKER):
        signal.signal(signum, lambda *_: None)
    try:
        child = subprocess.Popen(argv)
    except OSError as error:
        report(f"{argv[0]}: {error.strerror}")
        return 127 if isinstance(error, FileNotFoundError) else 126
    if not leads_group:
        for signum in _FROM_BROKER:
            signal.signal(signum, lambda signum, _: child.send_signal(signum))
    try:
        code = child.wait()
    except Exception:
        child.terminate()
        raise
    return code if code >= 0 else 128 - code
