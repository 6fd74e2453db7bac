"""Exit a short-lived program quickly."""

from __future__ import annotations

import sys

from pytest_flux.system.unpatched import os


def end_program(status: int) -> int:
    """Flush the output and end this program at once, without the interpreter's own clean-up.

    That clean-up touches each object of each module, which takes a twentieth of the time of a short command. If the
    output cannot be written, this function returns, and the interpreter ends the program with its usual error.
    """
    try:
        flush_output()
    except OSError:
        return status
    return os._exit(status & 0xFF)


def flush_output() -> None:
    """Write what is left in the buffers of Python's standard output and error."""
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
