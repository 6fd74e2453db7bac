"""Find out how long a process that does not follow the virtual clock is going to sleep or wait.

Linux shows the arguments of the system call in which a process is blocked, and its memory, to those who may debug it.
"""

from __future__ import annotations

import struct

from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, signal, time

_CALLS = {"x86_64": (230, 270), "aarch64": (115, 72), "riscv64": (115, 72), "ppc64le": (248, 280)}
"""The numbers of clock_nanosleep, and of pselect6, with which Python 3.10 sleeps."""

_GENERIC_WAITS = {72: 4, 73: 2, 22: -3, 137: 2}
_WAITS = {
    "x86_64": {23: 4, 270: 4, 7: -2, 271: 2, 232: -3, 281: -3, 128: 2},
    "aarch64": _GENERIC_WAITS,
    "riscv64": _GENERIC_WAITS,
}
"""For the numbers of select, poll, epoll_wait, sigtimedwait and their variants: the index of the timeout among the
arguments. It is negated if the timeout is a number of milliseconds instead of a pointer."""

_ABSOLUTE, _MONOTONIC = 1, 1  # TIMER_ABSTIME and CLOCK_MONOTONIC


def seconds_left(pid: int) -> float | None:
    """The real seconds until a process wakes, at most; None unless it has one thread, which only sleeps."""
    before = _progress_of(pid)
    seconds = _read_sleep(pid)
    # A process that has woken in the meantime uses the same memory for something else.
    return seconds if seconds is not None and _progress_of(pid) == before else None


def _progress_of(pid: int) -> tuple[bytes, bytes]:
    """Something that changes when a process runs."""
    return process_table.read_file(pid, "schedstat"), process_table.read_file(pid, "syscall")


def _read_sleep(pid: int) -> float | None:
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


def has_timeout(pid: int, thread_id: int, *, if_running: bool | None = None) -> bool | None:
    """Whether a thread's wait for input or for a signal has a timeout; None if we see no such wait."""
    call = process_table.read_file(f"{pid}/task/{thread_id}", "syscall").split()
    if call == [b"running"]:
        return if_running
    index = _WAITS.get(os.uname().machine, {}).get(int(call[0])) if len(call) >= 7 else None
    if index is None:
        return None
    timeout = int(call[1 + abs(index)], 0)
    return timeout != 0 if index > 0 else not timeout & (1 << 31)


def expects_alarm(pid: int) -> bool:
    """Whether a process has a handler for SIGALRM. Linux does not show whether an alarm is pending."""
    fields = process_table.read_status(pid)
    caught = int(fields[31]) if len(fields) > 31 else 0
    # A program that also catches SIGVTALRM, such as bash with a trap for EXIT, simply catches all fatal signals.
    return bool(caught >> (signal.SIGALRM - 1) & 1) and not caught >> (signal.SIGVTALRM - 1) & 1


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
