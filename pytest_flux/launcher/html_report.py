"""`flux-start --report=FILE`: run the command, then write an HTML page about the instance.

The page must be collected after the command has ended, but while the instance is still running. The launcher cannot
do this: as soon as the initial program exits, rank 0 shuts the instance down. A cleanup script would be too late as
well (other ranks may be gone), and only real brokers have such scripts. So this program *is* the initial program. It
runs the command as its child, waits, collects the page, and exits with the command's exit code.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING

from pytest_flux._version import __version__
from pytest_flux.client.connection import default_uri
from pytest_flux.client.control_connection import connect
from pytest_flux.client.report import collect, page
from pytest_flux.embedded.foreground import run_in_foreground
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux


def main(argv: Sequence[str]) -> int:
    """Run ``argv[1:]``, write the page to ``argv[0]``, and return the exit code of the command."""
    path, *command = argv
    started = time.time()
    status = run_in_foreground(command)
    try:
        with connect(default_uri()) as flux:
            write(path, flux, command, status, started)
    except (OSError, ValueError) as error:
        report(f"--report={path}: {getattr(error, 'strerror', None) or error}")
    return status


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
