"""Run ``date``, ``stat``, ``find`` or ``touch`` for ``embedded/libexec/clock-command``."""

from __future__ import annotations

import getopt
import sys
from contextlib import suppress
from typing import NoReturn

from pytest_flux.clock.commands import date, find, stat, touch
from pytest_flux.clock.commands.common import run_real_command
from pytest_flux.clock.commands.converter import Converter

_FILE_COMMANDS = {"stat": stat.run, "find": find.run, "touch": touch.run}
_OUTSIDE_JOBS = {"find": find.run_in_real_time, "touch": touch.run_in_real_time}


def main(name: str, mode: str, now: str, arguments: list[str]) -> NoReturn:
    """Run the system's command. Of the commands for files, only those of GNU are converted.

    ``mode`` is "clock" in jobs and under ``follow(processes=True)``. Under ``run()``, it is "recorded" if the
    arguments may hold a date that a job has recorded. Otherwise it is "real". ``now`` is the time in seconds with
    nine decimals, if the shell part has read it.
    """
    # Without a clock, and for arguments that we do not understand, the system's command has the answer.
    with suppress(LookupError, ValueError, FileNotFoundError, getopt.GetoptError):
        if name == "date" and mode == "clock":
            date.run(arguments, now)
        elif sys.platform != "darwin" and mode == "clock":
            _FILE_COMMANDS[name](arguments, Converter())
        elif sys.platform != "darwin" and mode == "recorded":
            _OUTSIDE_JOBS[name](arguments, Converter())
    run_real_command(name, arguments)
