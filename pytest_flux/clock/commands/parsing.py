"""Parse dates such as "next monday" at a time of the clock. All times are in nanoseconds since the epoch.

GNU date always counts from the real time. But ``touch -r REF -d TEXT`` has the same parser, and counts from the time
of REF. We use a pipe as REF, because it needs no writable directory, and can hold any time.
``embedded/libexec/clock-date`` does the same in the shell.
"""

from __future__ import annotations

from pytest_flux.clock.commands.common import find_real_command
from pytest_flux.clock.commands.converter import SECOND
from pytest_flux.clock.following.file_times import YEAR
from pytest_flux.system.unpatched import os, subprocess

_STDIN = "/proc/self/fd/0"


def parse_date(text: str, now: int, *, is_utc: bool = False) -> int:
    """Parse a date as ``date -d`` does at the time ``now``. Raises ValueError."""
    argv = [find_real_command("touch") or "/bin/touch", "-c", "-r", _STDIN, "-d", text, _STDIN]
    environ = dict(os.environ)
    if is_utc:
        environ["TZ"] = "UTC0"
    pipe, other_end = os.pipe()
    try:
        os.utime(pipe, ns=(now, now))
        if subprocess.call(argv, stdin=pipe, stderr=subprocess.DEVNULL, env=environ) != 0:
            raise ValueError(text)
        return os.fstat(pipe).st_mtime_ns
    finally:
        os.close(pipe)
        os.close(other_end)


def is_literal(text: str, moment: int, now: int) -> bool:
    """Whether ``text``, which means ``moment`` at the time ``now``, means the same at any other time."""
    try:
        return parse_date(text, now + 2 * YEAR) == moment
    except ValueError:
        # "Feb 29" is valid only in some years.
        return False


def as_date(moment: int) -> str:
    """Write a time as ``date -d`` accepts it."""
    seconds, fraction = divmod(abs(moment), SECOND)
    sign = "-" if moment < 0 else ""
    return f"@{sign}{seconds}.{fraction:09}"
