"""Python child processes that join the clock."""

import os
import subprocess
import sys
import textwrap

import pytest

from pytest_flux.clock.inspection import real_sleep
from pytest_flux.system import process_table

HOUR = pytest.approx(3600, abs=30)
"""Time flows while a process starts, if the machine is very busy."""


def python(script, *arguments):
    return [sys.executable, "-c", textwrap.dedent(script), *map(str, arguments)]


def output_of(script, *arguments, **options):
    return subprocess.check_output(python(script, *arguments), text=True, **options).split()


def sees_timeouts():
    """Whether the system shows the arguments of our children's system calls."""
    if not process_table.has_proc():
        return False
    return os.uname().machine in real_sleep._WAITS and bool(process_table.read_file("self", "syscall"))
