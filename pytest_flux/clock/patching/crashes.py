"""Report the uncaught exceptions of a process that has joined the clock. Nobody reads the stderr of a daemon."""

from __future__ import annotations

import atexit
import sys
import threading

from pytest_flux.system.unpatched import os


def watch_crashes() -> None:
    """Start reporting. The modules for that are imported late, because most processes never need them."""
    previous = threading.excepthook

    def report_thread(arguments: threading.ExceptHookArgs) -> None:
        from pytest_flux.findings import exceptions, log

        if finding := exceptions.of_thread(arguments, _program()):
            log.record(finding)
        previous(arguments)

    threading.excepthook = report_thread
    atexit.register(_report_exit)


def _report_exit() -> None:
    # Python keeps the exception that has ended the program. The result of a task shows its own.
    error = getattr(sys, "last_value", None)
    if isinstance(error, Exception) and "FLUX_JOB_ID" not in os.environ:
        from pytest_flux.findings import Finding, exceptions, log

        log.record(Finding("program-crashed", f"{_program()} has died of {exceptions.describe(error)}"))


def _program() -> str:
    return f"the Python program {os.path.basename(''.join(sys.argv[:1]))}"
