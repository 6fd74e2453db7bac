"""Find out how long a process that does not follow the virtual clock is going to sleep.

Linux shows the arguments of the system call in which a process is blocked, and its memory, to those who may debug it.
"""

from __future__ import annotations

import struct

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

_CALLS = {"x86_64": (230, 270), "aarch64": (115, 72), "riscv64": (115, 72), "ppc64le": (248, 280)}
"""The numbers of clock_nanosleep, and of pselect6, with which Python 3.10 sleeps."""

_ABSOLUTE, _MONOTONIC = 1, 1  # TIMER_ABSTIME and CLOCK_MONOTONIC


def seconds_left(pid: int) -> float | None:
    """The real seconds until a process wakes, at most; None unless it has one thread, which only sleeps."""
    call = process_table.read_file(pid, "syscall").split()
    if len(call) < 7 or process_table.read_status(pid)[17:18] != [b"1"]:
        return None
    nanosleep, pselect = _CALLS.get(os.uname().machine, (None, None))
    number, *arguments = (int(word, 0) for word in call)
    if number == pselect and arguments[0] == 0:
        return _read_seconds(pid, arguments[4])
    if number != nanosleep:
        return None
    seconds = _read_seconds(pid, arguments[2])
    if seconds is None or not arguments[1] & _ABSOLUTE:
        return seconds
    return seconds - (time.monotonic() if arguments[0] == _MONOTONIC else time.time())


def _read_seconds(pid: int, address: int) -> float | None:
    """Read a ``struct timespec``."""
    try:
        descriptor = os.open(f"/proc/{pid}/mem", os.O_RDONLY)
        try:
            seconds, nanoseconds = struct.unpack("qq", os.pread(descriptor, 16, address))
        finally:
            os.close(descriptor)
    except (OSError, OverflowError, struct.error):
        return None
    return float(seconds + nanoseconds / 1e9)
