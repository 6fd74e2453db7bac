"""Run this Python from a shell command or a script. Its path may contain spaces."""

import shlex
import sys

PYTHON = shlex.quote(sys.executable)

PYTHON_SHEBANG = f'#!/bin/sh\n"exec" {sys.executable!r} "$0" "$@"'
"""The start of a Python script. A ``#!`` line cannot quote a path; the second line is valid in both languages."""
