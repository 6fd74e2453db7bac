"""Exit a short-lived program quickly."""

from __future__ import annotations

import sys
from collections.abc import Callable

from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn


def exit_after(main: Callable[[], int]) -> NoReturn:
    """Run ``main`` as the program of a forked child, and exit. The frames that called this belong to the parent."""
    status = 1
    try:
        status = main()
    except SystemExit as end:
        status = end.code if isinstance(end.code, int) else int(end.code is not None)
    except BaseException:  # noqa: BLE001
        import traceback

        traceback.print_exc()
    finally:
        try:
            flush_output()
        finally:
            os._exit(status & 0xFF)


def end_program(status: int) -> int:
    """Flush the output and exit immediately, without the interpreter's own clean-up.

    That clean-up touches each object of each module, which takes a twentieth of the time of a short command. If the
    output cannot be written, this function returns, and the interpreter ends the program with its usual error.
    """
    try:
        flush_output()
    except OSError:
        return status
    return os._exit(status & 0xFF)


def end_by_signal(name: str, flush: Callable[[], None] | None = None) -> NoReturn:
    """Flush the output and die of a signal, as a C program without handlers does. Shells can tell the difference."""
    from contextlib import suppress

    from pytest_flux.system.unpatched import signal

    signum = signal.Signals[name]
    signal.signal(signum, signal.SIG_DFL)
    with suppress(OSError):
        (flush or flush_output)()
    os.kill(os.getpid(), signum)
    # The signal is blocked, or this is the first process of a container.
    os._exit(128 + signum)


def flush_output() -> None:
    """Write what is left in the buffers of Python's standard output and error."""
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
