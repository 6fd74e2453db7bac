"""Classify a thread from /proc, where Linux shows the kernel function in which it is blocked, and its CPU time."""

from __future__ import annotations

from pytest_flux.clock.inspection import real_sleep
from pytest_flux.sandbox.inside import is_concealed
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

# Each state completes the sentence "the thread is waiting for ...".
RUNNING = "a CPU"
PASSIVE = "another thread or process"
TIMED = "a sleep or timeout in real time"
POLLING = "input or a timeout in real time"
SOCKET = "input from a socket"
NETWORK = "input from a socket or terminal"
SIGNAL = "a signal"
LOCK = "a lock"
BLOCKED = "something other than the instance"
UNKNOWN = "something that the system does not show"

UNTIMED = (PASSIVE, SOCKET, NETWORK, SIGNAL, LOCK)
"""Waits without a timeout in Python on the clock: its alarms are virtual, and its sockets time out in poll()."""

_FILE_LOCKS = (b"lock_inode_wait", b"fcntl_setlk", b"lock_file_wait")
_FUNCTIONS = {
    POLLING: (b"poll", b"select"),
    PASSIVE: (b"do_wait", b"pipe_read", b"pipe_write", b"pipe_wait", b"_accept", b"wait_for_partner", b"fifo_open"),
    SOCKET: (b"unix_stream",),
    TIMED: (b"nanosleep",),
    NETWORK: (b"sk_wait_data", b"wait_woken", b"skb_wait_for_more_packets"),
    SIGNAL: (b"sigsuspend", b"sys_pause"),
}
"""Parts of the names of kernel functions."""


def read_thread(pid: int, thread_id: int) -> tuple[str, float] | None:
    """The state and the CPU seconds of a thread; None if the thread has exited, or if there is no /proc."""
    path = f"{pid}/task/{thread_id}"
    fields = process_table.read_status(path)
    if not fields or fields[0] in (b"Z", b"X"):
        return None
    precise = process_table.read_file(path, "schedstat").split()
    cpu = int(precise[0]) / 1e9 if precise else (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    if fields[0] in (b"R", b"D"):
        return RUNNING, cpu
    if fields[0] in (b"T", b"t"):
        return PASSIVE, cpu
    function = process_table.read_file(path, "wchan") if precise else b""
    if function in (b"", b"0"):
        # A broker in a sandbox sees that the test's programs are blocked. The test tells it which ones are passive.
        return BLOCKED if precise and is_concealed(pid) else UNKNOWN, cpu
    if b"futex" in function:
        # The fourth argument of the system call is the timeout. Many systems show it only to ancestors.
        timeout = process_table.read_file(path, "syscall").split()[4:5]
        if not timeout:
            return LOCK, cpu
        return PASSIVE if timeout == [b"0x0"] else TIMED, cpu
    if b"sigtimedwait" in function:
        return SIGNAL if real_sleep.has_timeout(pid, thread_id) is False else BLOCKED, cpu
    if any(name in function for name in _FILE_LOCKS):
        return LOCK if real_sleep.expects_alarm(pid) else PASSIVE, cpu
    return next((state for state, names in _FUNCTIONS.items() for name in names if name in function), BLOCKED), cpu


def state_of(pid: int, thread_id: int) -> str:
    """Only the state of a thread."""
    return (read_thread(pid, thread_id) or (UNKNOWN,))[0]
