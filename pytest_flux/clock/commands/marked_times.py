"""Replace the times in the output of ``stat`` and ``find``.

Each time in the user's format becomes a mark, in which the system's command prints the real stamp.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from typing import NoReturn

from pytest_flux.clock.commands.common import find_real_command
from pytest_flux.system.unpatched import os, subprocess

MARK = "\x1f"

_MARKED = rf"{MARK}([-.\d]*),(.?),(-?\d+)(?:([.,])(\d{{9}})\d*)?{MARK}"


def mark(size: str, code: str, directive: str) -> str:
    """The mark for a directive with this width and precision, and this letter. ``directive`` prints the stamp."""
    return f"{MARK}{size},{code},{directive}{MARK}"


def run_and_fill_in(name: str, arguments: list[str], show: Callable[[str, str, int, str], str]) -> NoReturn:
    """Run the system's command, and replace each mark with ``show(size, code, stamp, separator)``.

    ``separator`` is the decimal separator that the command printed, which can depend on the locale.
    """

    def fill_in(match: re.Match[str]) -> str:
        size, code, seconds, separator, nanoseconds = match.groups("")
        return show(size, code, int(seconds + nanoseconds.zfill(9)), separator or ".")

    # The arguments may name inherited descriptors, as in /dev/fd/3.
    done = subprocess.run(
        [name, *arguments], executable=find_real_command(name), stdout=subprocess.PIPE, close_fds=False, check=False
    )
    sys.stdout.buffer.write(os.fsencode(re.sub(_MARKED, fill_in, os.fsdecode(done.stdout))))
    sys.exit(done.returncode)
