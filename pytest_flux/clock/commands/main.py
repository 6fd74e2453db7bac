"""Run ``date``, ``stat``, ``find`` or ``touch`` for ``embedded/libexec/clock-command``."""

from __future__ import annotations

import getopt
import sys
from contextlib import suppress
from typing import NoReturn

from pytest_flux.clock.commands import date, find, stat, touch
from pytest_flux.clock.commands.common import original_environ, run_real_command
from pytest_flux.clock.commands.converter import Converter
from pytest_flux.system.unpatched import os

_FILE_COMMANDS = {"stat": stat.run, "find": find.run, "touch": touch.run}
_UNDER_RUN = {"find": find.run_with_real_dates, "touch": touch.run_with_real_dates}


def main(name: str, mode: str, now: str, arguments: list[str]) -> NoReturn:
    """Run the system's command. Of the commands for files, only those of GNU are converted.

    ``mode`` is "clock" in jobs and under ``follow(processes=True)``, "run" under ``FluxInstance.run()``, and
    otherwise "real". ``now`` is the time in seconds with nine decimals, if the shell part has read it.
    """
    if name == "find" and "PYTEST_FLUX_ENVIRON" in os.environ:
        environ = original_environ()
        os.environb.clear()
        os.environb.update(environ)
    # Without a clock, and for arguments that we do not understand, the system's command has the answer.
    with suppress(LookupError, ValueError, FileNotFoundError, getopt.GetoptError):
        if name == "date" and mode != "real":
            date.run(arguments, now, is_under_run=mode == "run")
        elif sys.platform != "darwin" and mode == "clock":
            _FILE_COMMANDS[name](arguments, Converter())
        elif sys.platform != "darwin" and mode == "run":
            _UNDER_RUN[name](arguments)
    run_real_command(name, arguments)
