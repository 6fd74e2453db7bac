"""Optional OS features, each with a fallback. Other modules do not test for features.

A system call may be missing in three ways, and users meet all of them:

* Python has no name for it: conda-forge's is built with old headers, and macOS is not Linux.
* The kernel does not know it (ENOSYS): before some version of Linux, and in sandboxes such as gVisor.
* A sandbox forbids it (EPERM): older container runtimes do that with system calls that they do not know.

So the functions here try the call, and handle each kind of failure. This module must stay cheap to import: every
process of an instance imports it.
"""

from __future__ import annotations

import _signal  # type: ignore[import-not-found]  # `signal` imports `enum`, which is slow
import sys
from collections.abc import Callable, Iterable, Set

from pytest_flux.system.unpatched import fcntl, open, os, select

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

epoll: Any = getattr(select, "epoll", None)
"""epoll on Linux, None elsewhere."""

HUNG_UP: int = getattr(select, "POLLRDHUP", 0) | select.POLLHUP | select.POLLERR
"""Poll events that show that the peer of a connection has gone."""

O_PATH: int = getattr(os, "O_PATH", os.O_RDONLY)
"""Flag to open a directory that we may enter, but perhaps not read."""

_PR_SET_PDEATHSIG = 1
_PR_SET_NAME = 15
_PR_SET_CHILD_SUBREAPER = 36

_SYS_PIDFD_OPEN = 434
"""The architectures share the numbers of the newer system calls."""

_MAX_NAME = 15
"""Linux cuts the names of processes to this length."""

_SI_KERNEL = 0x80


def name_process(name: str) -> None:
    """Show ``name`` in process listings, if the system supports it."""
    try:
        file = os.open("/proc/self/comm", os.O_WRONLY)
        try:
            os.write(file, name.encode())
        finally:
            os.close(file)
    except OSError:
        _prctl(_PR_SET_NAME, name.encode()[:_MAX_NAME])


def become_subreaper() -> bool:
    """Adopt orphaned descendants. Return whether the system supports it. Children do not inherit this setting."""
    return _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def wake_with_parent() -> None:
    """Get SIGCONT when our parent dies, if the system supports it. Children do not inherit this."""
    _prctl(_PR_SET_PDEATHSIG, _signal.SIGCONT)


def open_pidfd(pid: int) -> int | None:
    """Return a descriptor that becomes readable when a process exits; None if the system has no such descriptors."""
    try:
        descriptor = os.pidfd_open(pid)
    except AttributeError:
        descriptor = _call_linux("syscall", _SYS_PIDFD_OPEN, pid, 0)
    except OSError:
        return None
    return descriptor if descriptor >= 0 else None


def _prctl(option: int, value: int | bytes) -> bool:
    return _call_linux("prctl", option, value, 0, 0, 0) == 0


def _call_linux(name: str, *arguments: int | bytes) -> int:
    """Call a function of Linux's C library. Like these functions, return -1 for a failure."""
    if os.uname().sysname != "Linux":
        return -1
    try:
        # Import only the C part of ctypes: importing ctypes itself takes 3 ms of CPU.
        from _ctypes import FUNCFLAG_CDECL, CFuncPtr, dlopen, dlsym
    except ImportError:
        # Some builds of Python have no ctypes.
        return -1

    class Function(CFuncPtr):
        _flags_ = FUNCFLAG_CDECL

    program = dlopen(None, 0)  # type: ignore[arg-type]  # None is this program, as in dlopen(3)
    return int(Function(dlsym(program, name))(*arguments))


def wait_for_signal(signals: Iterable[int]) -> tuple[int, bool]:
    """Wait for one of these signals. Return it, and whether a terminal has sent it to the whole process group.

    ``signals`` need not include SIGTSTP (^Z). The terminal sends it to the whole group, so the kernel stops each
    process without our help.
    """
    if not hasattr(_signal, "sigwaitinfo"):
        return _signal.sigwait(signals), False
    received = _signal.sigwaitinfo(signals)
    return received.si_signo, received.si_code == _SI_KERNEL


def restore_terminal(descriptor: int, settings: list[Any]) -> None:
    """Apply settings to a terminal, and drop its unread input. Raises termios.error for other descriptors."""
    import termios

    try:
        termios.tcsetattr(descriptor, termios.TCSAFLUSH, settings)
    except termios.error:
        # gVisor does not support TCSAFLUSH. Apply the settings without dropping the input.
        termios.tcsetattr(descriptor, termios.TCSANOW, settings)


def room_for_writing(descriptor: int) -> int:
    """How many bytes can be written without blocking after poll(2) reports a descriptor as writable.

    The result is at most PIPE_BUF, which POSIX promises for pipes. gVisor reports a pipe as writable when it has room
    for a single byte.
    """
    import termios

    try:
        size = fcntl.fcntl(descriptor, fcntl.F_GETPIPE_SZ)
        waiting = int.from_bytes(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)), sys.byteorder)
    except (AttributeError, OSError):
        # The descriptor is not a pipe, or the system does not report the size of pipes.
        return select.PIPE_BUF
    return max(1, min(select.PIPE_BUF, size - waiting))


def terminals_hang_up() -> bool:
    """Whether the reader of a pseudo-terminal is told when no process has the other end open any more."""
    leader, follower = os.openpty()
    try:
        os.close(follower)
        ended = select.poll()
        ended.register(leader, select.POLLIN)
        return bool(ended.poll(0))
    finally:
        os.close(leader)


def allowed_cpus() -> frozenset[int]:
    """The CPUs that this process may use, within its cgroup; all CPUs if the affinity is unavailable."""
    try:
        return frozenset(os.sched_getaffinity(0))
    except (AttributeError, OSError):
        return frozenset(range(os.cpu_count() or 1))


def use_cpus(cpus: Set[int]) -> bool:
    """Restrict this process to these CPUs. Return whether that worked."""
    try:
        os.sched_setaffinity(0, cpus)
        return os.sched_getaffinity(0) == cpus
    except (AttributeError, OSError):
        return False


def traits(pid: int) -> tuple[object, ...]:
    """The priority, the limits and other settings that the user can change in a running process.

    CPU affinity is not included. Settings that the OS does not report are None.
    """
    import resource

    from pytest_flux.system.limits import KINDS
    from pytest_flux.system.process_table import read_file

    return (
        _if_shown(lambda: os.getpriority(os.PRIO_PROCESS, pid)),
        _if_shown(lambda: os.sched_getscheduler(pid)),
        _if_shown(lambda: [resource.prlimit(pid, kind) for kind in KINDS.values()]),
        read_file(pid, "oom_score_adj"),
    )


def _if_shown(read: Callable[[], object]) -> object:
    try:
        return read()
    except (AttributeError, OSError):
        return None


def open_nameless(directory: str) -> int:
    """Open a new file without a name in a directory. The file vanishes when it is closed. Raises OSError."""
    flags = os.O_RDWR | os.O_CLOEXEC
    try:
        return os.open(directory, flags | os.O_TMPFILE, 0o600)
    except (AttributeError, OSError):
        # O_TMPFILE is missing in some file systems and kernels: create a file with a name, and remove the name.
        path = f"{directory}/.spool-{os.getpid()}-{os.urandom(8).hex()}"
    descriptor = os.open(path, flags | os.O_CREAT | os.O_EXCL, 0o600)
    os.unlink(path)
    return descriptor


def forbids_programs(directory: str) -> bool:
    """Whether the file system is mounted with noexec. False if that is unknown (macOS, some sandboxes)."""
    try:
        return bool(os.statvfs(directory).f_flag & getattr(os, "ST_NOEXEC", 0))
    except OSError:
        return False


def usage_targets() -> dict[str, int]:
    """The arguments of getrusage(2), by Flux's names. Without RUSAGE_THREAD, the whole process counts."""
    import resource

    thread = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
    return {"self": resource.RUSAGE_SELF, "children": resource.RUSAGE_CHILDREN, "thread": thread}


def read_umask() -> int:
    """The umask of this process."""
    try:
        with open("/proc/self/status", "rb") as status:
            return next(int(line.split()[1], 8) for line in status if line.startswith(b"Umask:"))
    except (OSError, StopIteration):
        # The umask can only be read by setting it. Files that another thread creates in between are readable by
        # everybody.
        umask = os.umask(0o022)
        os.umask(umask)
        return umask


def has_timed_signal_waits() -> bool:
    """Whether the system has ``sigtimedwait`` and real-time signals. macOS has neither."""
    return hasattr(_signal, "sigtimedwait") and hasattr(_signal, "SIGRTMAX")
