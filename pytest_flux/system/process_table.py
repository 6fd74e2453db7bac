"""Information about other processes of this host: from /proc on Linux, elsewhere from psutil.

On Linux, psutil reads the same files, but importing it takes longer than a short job, and tests' patches reach it
(see ``unpatched.py``). In a container without /proc, no processes are found.
"""

from __future__ import annotations

from pytest_flux.system.unpatched import open, os, time

# mpi_variables.py may import this module while a project's files can still shadow the standard library.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable

# Tests patch sys.platform, and this module may be imported while they do.
_HAS_PROC = os.uname().sysname == "Linux"

# Indexes into the result of read_status(); see proc_pid_stat(5).
_VSIZE, _START_CODE, _ENV_START, _ENV_END = 20, 23, 47, 48
# An exec() takes about a millisecond, but can hang with its file system.
_EXEC_ATTEMPTS, _EXEC_PAUSE = 500, 0.0005
# Large enough to get an environment in one read: an exec() between two reads would truncate it.
_ENVIRONMENT_CHUNK = 1 << 21

_computed_boot_time: int | None = None

own_servers: set[int] = set()
"""Children that this package has started for its own purposes. Virtual time does not wait for them."""


def has_proc() -> bool:
    """Whether we read /proc, rather than ask psutil."""
    return _HAS_PROC


def descendants(root: int | None = None) -> list[int]:
    """Process ids of all descendants of ``root`` (default: this process), parents before their children."""
    children_of = children_finder()
    found = children_of(root or os.getpid())
    for pid in found:
        found += children_of(pid)
    return found


def children() -> set[int]:
    """Process ids of our children."""
    return set(children_finder()(os.getpid()))


def children_finder() -> Callable[[int], list[int]]:
    """Return a function that lists the children of a process. Use it for one walk of the process tree only."""
    # Some kernels, and gVisor, do not list children.
    has_list = os.path.exists(f"/proc/self/task/{os.getpid()}/children")
    return _listed_children if has_list else _children_by_parents()


def threads_of(pid: int) -> list[int]:
    """The thread ids of a process; none if it has ended, or without /proc."""
    try:
        return [int(name) for name in os.listdir(f"/proc/{pid}/task")]
    except OSError:
        return []


def open_files(pid: int, descriptors: Iterable[str] | None = None) -> set[str]:
    """What /proc shows for some or all descriptors of a process, such as ``pipe:[7]``; nothing without /proc."""
    try:
        names = os.listdir(f"/proc/{pid}/fd") if descriptors is None else descriptors
    except OSError:
        return set()
    return {_read_link(f"/proc/{pid}/fd/{name}") for name in names} - {""}


def socket_paths(pid: int) -> list[str]:
    """The paths to which the UNIX sockets of a process are bound; none if we may not see them."""
    if _HAS_PROC:
        # psutil reads /proc/net, which subset=pid hides. The last two columns are the inode and the path.
        files = open_files(pid)
        rows = (os.fsdecode(line).split(None, 7) for line in _read_table(f"/proc/{pid}/net/unix"))
        return [row[7] for row in rows if len(row) > 7 and f"socket:[{row[6]}]" in files]
    import psutil

    try:
        return [str(connection.laddr) for connection in psutil.Process(pid).net_connections("unix")]
    except (psutil.Error, OSError):
        return []


def _read_table(path: str) -> list[bytes]:
    try:
        with open(path, "rb") as file:
            return file.read().splitlines()
    except OSError:
        return []


def _read_link(path: str) -> str:
    try:
        return os.readlink(path)
    except OSError:
        return ""


def is_runnable(pid: int, ignored: Container[int | None] = ()) -> bool:
    """Whether a thread of a process, except ``ignored``, is using or waiting for a CPU. False without /proc."""
    threads = [thread for thread in threads_of(pid) if thread not in ignored]
    return any(read_status(f"{pid}/task/{thread}")[:1] in ([b"R"], [b"D"]) for thread in threads)


def children_of_single_thread(pid: int, children_of: Callable[[int], list[int]]) -> list[int]:
    """As ``children_of(pid)``, but without listing the threads of a process that is known to have only one."""
    if children_of is not _listed_children:
        return children_of(pid)
    return [*map(int, read_file(pid, f"task/{pid}/children").split())]


def _listed_children(pid: int) -> list[int]:
    children: list[int] = []
    try:
        for task in os.listdir(f"/proc/{pid}/task"):
            children += map(int, read_file(pid, f"task/{task}/children").split())
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        pass
    return children


def _children_by_parents() -> Callable[[int], list[int]]:
    children: dict[int, list[int]] = {}
    for pid in process_ids():
        children.setdefault(parent_of(pid), []).append(pid)
    return lambda pid: children.get(pid, [])


def with_environment(marks: Iterable[bytes]) -> list[int]:
    """Process ids of all other processes whose environment, as it was at their start, contains one of ``marks``."""
    marks = tuple(marks)
    found = []
    for pid in process_ids():
        environment = environment_of(pid)
        if pid != os.getpid() and any(mark in environment for mark in marks):
            found.append(pid)
    return found


def process_ids() -> list[int]:
    """Process ids of all processes that are visible to us."""
    if _HAS_PROC:
        try:
            return [int(name) for name in os.listdir("/proc") if name.isdigit()]
        except FileNotFoundError:
            return []
    import psutil

    return psutil.pids()


def parent_of(pid: int) -> int:
    """The process id of a process's parent; 0 if the process has ended."""
    if _HAS_PROC:
        fields = read_status(pid)
        return int(fields[1]) if fields else 0
    import psutil

    try:
        return psutil.Process(pid).ppid()
    except psutil.Error:
        return 0


def ancestors_of(pid: int) -> set[int]:
    """The ids of all ancestors of a process."""
    found: set[int] = set()
    while (pid := parent_of(pid)) and pid not in found:
        found.add(pid)
    return found


def name_of(pid: int) -> str:
    """The name of a process; empty if it has ended."""
    if _HAS_PROC:
        return os.fsdecode(read_file(pid, "comm").removesuffix(b"\n"))
    import psutil

    try:
        return psutil.Process(pid).name()
    except psutil.Error:
        return ""


def command_of(pid: int) -> bytes:
    """The arguments of a process, each with a NUL at its end; empty if it has ended."""
    if _HAS_PROC:
        return read_file(pid, "cmdline")
    import psutil

    try:
        return b"".join(os.fsencode(f"{word}\0") for word in psutil.Process(pid).cmdline())
    except (psutil.Error, OSError):
        return b""


def start_time(pid: int) -> float | None:
    """The start of a process in seconds since 1970, as psutil computes it; None if the process is gone."""
    if _HAS_PROC:
        fields = read_status(pid)
        if not fields:
            return None
        return boot_time() + int(fields[19]) / os.sysconf("SC_CLK_TCK")
    import psutil

    try:
        return psutil.Process(pid).create_time()
    except psutil.Error:
        return None


def boot_time() -> float:
    """The start of this host in seconds since 1970."""
    if not _HAS_PROC:
        import psutil

        return psutil.boot_time()
    try:
        with open("/proc/stat", "rb") as file:
            return next(int(line.split()[1]) for line in file if line.startswith(b"btime"))
    except (OSError, StopIteration):
        # With subset=pid, /proc has only processes.
        return _compute_boot_time()


def _compute_boot_time() -> int:
    # Callers compare start times, so the result must not drift. This module is loaded too early to import functools.
    global _computed_boot_time  # noqa: PLW0603
    if _computed_boot_time is None:
        _computed_boot_time = int(time.time() - time.clock_gettime(time.CLOCK_BOOTTIME))
    return _computed_boot_time


def is_suspended(pid: int) -> bool:
    """Whether a process was stopped by a signal."""
    if _HAS_PROC:
        return read_status(pid)[:1] == [b"T"]
    import psutil

    try:
        return psutil.Process(pid).status() == psutil.STATUS_STOPPED
    except (psutil.Error, ValueError):
        return False


def has_only_zombies(group: int) -> bool:
    """Whether a process group has only zombies: processes that have ended, but were not reaped by their parents."""
    members = [pid for pid in process_ids() if group_of(pid) == group]
    return bool(members) and all(map(has_exited, members))


def group_of(pid: int) -> int:
    """The process group of a process; 0 if the process has ended."""
    try:
        return os.getpgid(pid)
    except OSError:
        return 0


def has_exited(pid: int) -> bool:
    """Whether a process is gone or a zombie."""
    if _HAS_PROC:
        return read_status(pid)[:1] in ([b"Z"], [b"X"], [])
    import psutil

    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.Error:
        return True


def environment_of(pid: int) -> bytes:
    """The environment of a process, each variable with a NUL at its end; empty if it cannot be read."""
    if _HAS_PROC:
        return _read_environment(pid)
    import psutil

    try:
        variables = psutil.Process(pid).environ()
    except (psutil.Error, OSError):
        return b""
    return b"".join(os.fsencode(f"{name}={value}\0") for name, value in variables.items())


def _read_environment(pid: int) -> bytes:
    """Read /proc/PID/environ. Linux shows it as empty while the process is in exec(), so retry in that case."""
    for _ in range(_EXEC_ATTEMPTS):
        try:
            if data := _read(f"/proc/{pid}/environ", _ENVIRONMENT_CHUNK):
                return data
        except OSError:
            break
        fields = read_status(pid)
        # Zombies and kernel threads have no memory.
        if len(fields) <= _ENV_END or fields[_VSIZE] == b"0":
            break
        # exec() sets the address of the code after the environment. Some kernels, such as gVisor, never show it.
        if fields[_START_CODE] == b"0" and read_status("self")[_START_CODE : _START_CODE + 1] != [b"0"]:
            time.sleep(_EXEC_PAUSE)
        elif fields[_ENV_START] == fields[_ENV_END]:
            break
    return b""


def read_status(pid: int | str) -> list[bytes]:
    """The fields of /proc/PID/stat from the state on; none if the process has ended."""
    # Skip everything up to the last parenthesis: the process name before it may contain any character.
    return read_file(pid, "stat").rpartition(b")")[2].split()


def read_file(pid: int | str, name: str) -> bytes:
    """The content of /proc/PID/NAME; empty if it cannot be read."""
    try:
        return _read(f"/proc/{pid}/{name}", 4096)
    except OSError:
        return b""


def _read(path: str, chunk: int) -> bytes:
    # Virtual time reads thousands of these files per second, and a file object would double the cost.
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        data = b""
        while more := os.read(descriptor, chunk):
            data += more
            if len(more) < 1024:
                # The kernel fills most of a page if there is more to come.
                break
        return data
    finally:
        os.close(descriptor)
