"""Run this Python from a shell command, a script or a job. Its path may contain spaces."""

import shlex
import sys

PYTHON = shlex.quote(sys.executable)

PYTHON_SHEBANG = f'#!/bin/sh\n"exec" {sys.executable!r} "$0" "$@"'
"""The start of a Python script. A ``#!`` line cannot quote a path; the second line is valid in both languages."""

WINDOW_WATCHER = (
    sys.executable,
    "-uc",
    """
import os, signal
signal.signal(signal.SIGINT, signal.SIG_DFL)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGWINCH])
input()
print("ready")
while signal.sigwait([signal.SIGWINCH]):
    print(*reversed(os.get_terminal_size()))
""",
)
"""Reads a line, then prints each new size of its terminal. bash would ignore a Ctrl-C while its ``stty`` exits."""
