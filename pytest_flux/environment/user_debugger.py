"""Keep the debugger or profiler of the tests out of our own processes.

Such tools follow children by rewriting each command line that starts Python. debugpy, the debugger of VS Code, also
does that for scripts whose first line names Python. Its threads and sockets would then hold the virtual clock, and
each start would take seconds. None of these tools follows a shell, so we let a shell start Python.
"""

from __future__ import annotations

import sys

from pytest_flux.system.unpatched import os


def through_shell(command: list[str]) -> list[str]:
    """Return a command line that runs ``command`` without a debugger."""
    return ["/bin/sh", "-c", 'exec "$@"', "sh", *command] if os.access("/bin/sh", os.X_OK) else command


def follows_scripts() -> bool:
    """Whether our scripts need a shell. They otherwise avoid one, because it changes some environment variables."""
    return "pydevd" in sys.modules
