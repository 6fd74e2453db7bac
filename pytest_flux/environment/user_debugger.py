"""Keep the debugger or profiler of the tests out of our own processes and threads.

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


def exempt_thread(*, is_exempt: bool) -> None:
    """Choose whether the calling thread keeps running while debugpy or PyCharm is stopped at a breakpoint.

    Undo this before the thread exits. Before Python 3.13, a later thread with the same id would inherit the choice.
    """
    if "pydevd" in sys.modules:
        import threading

        vars(threading.current_thread())["pydev_do_not_trace"] = is_exempt
