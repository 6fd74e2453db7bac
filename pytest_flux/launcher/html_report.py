"""`flux-start --report=FILE`: run the command, then write an HTML page about the instance.

The page must be collected after the command has ended, but while the instance is still running. The launcher cannot
do this: as soon as the initial program exits, rank 0 shuts the instance down. A cleanup script would be too late as
well (other ranks may be gone), and only real brokers have such scripts. So this program *is* the initial program. It
runs the command as its child, waits, collects the page, and exits with the command's exit code.

The command gets signals as if it ran alone. It is in the process group of this program. A terminal sends signals to
the whole group. A broker does the same if it has created the group for this program. Otherwise, the broker sends
signals only to this program, which passes them on to the command.
"""

from __future__ import annotations

import shlex

from pytest_flux._version import __version__
from pytest_flux.client.connection import default_uri
from pytest_flux.client.control_connection import connect
from pytest_flux.launcher.stderr import report
from pytest_flux.report import collect, page
from pytest_flux.system.unpatched import os, signal, subprocess, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from pytest_flux.client import Flux

_FROM_TERMINAL = (signal.SIGINT, signal.SIGQUIT)
_FROM_BROKER = (signal.SIGHUP, signal.SIGTERM)


def main(argv: Sequence[str]) -> int:
    """Run ``argv[1:]``, write the page to ``argv[0]``, and return the exit code of the command."""
    path, *command = argv
    started = time.time()
    status = _run(command)
    try:
        with connect(default_uri()) as flux:
            write(path, flux, command, status, started)
    except (OSError, ValueError) as error:
        report(f"--report={path}: {getattr(error, 'strerror', None) or error}")
    return status


def _run(command: Sequence[str]) -> int:
    """Run the command as a broker runs an initial program. Return the exit code that a shell would show."""
    from pytest_flux.system.initial_program import initial_program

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
    code = child.wait()
    return code if code >= 0 else 128 - code


def write(path: str, flux: Flux, command: Sequence[str], status: int, started: float) -> None:
    """Write the page of an instance in which a command has run. Raises OSError."""
    instance = collect.collect(flux)
    shown = shlex.join(command) or "a shell"
    instance.update(name="flux-start", what=f"size {instance['size']}", started=started)
    instance["facts"] = {"command": shown, "exit code": status, **collect.facts(instance)}
    data = {
        "title": f"Flux report: {shown[:80]}",
        "about": f"{collect.moment(started)}, pytest-flux {__version__}",
        "others": 0,
        "tests": [],
        "instances": [instance],
    }
    page.write(path, data)
