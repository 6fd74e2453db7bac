"""Decide whether a tree of processes only waits for a Flux instance, so that virtual time may jump.

No system call answers this question, so we combine what the instance knows with what the OS shows. A process is

*working*
    if one of its threads is running, or if the process has run since the previous look;
*resting*
    if it cannot continue by itself. That holds for a client with an unanswered request to the instance (``sleep``,
    ``flux job wait``), for the ancestors of such a client (the shell that started it), and for a process that is
    blocked on a pipe, a child or a lock (the ``tee`` of a pipeline);
*waiting*
    otherwise. It waits for something that we cannot see, such as a real timer or a socket.

A look at several processes is not atomic: one may wake another after we have looked at it. So a tree is resting only
if two successive looks find the same processes with the same CPU times.

A Python process that has joined the clock declares its waits (``simtime/member.py``), so we only check that it is
blocked.

Linux shows the state of each thread, the kernel function in which it is blocked, and its CPU time in nanoseconds.
Elsewhere we only use CPU times, because psutil reports every process on macOS as running. They must then stay
unchanged for ``QUIET`` seconds, and a process that is blocked on a pipe counts as waiting.
"""

from __future__ import annotations

from pytest_flux.protocol.record import NamedTuple
from pytest_flux.simtime import real_sleep
from pytest_flux.simtime.job_pipes import awaits_job_input, find_orphans, is_shell
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

RESTING, WAITING, WORKING = "resting", "waiting", "working"

# The states of a thread.
RUNNING = "running"
PASSIVE = "passive"  # Blocked until another thread or process on this host acts.
TIMED = "timed"  # Blocked until a real timer expires.
BLOCKED = "blocked"  # Blocked on something else, usually in poll().
UNKNOWN = "unknown"

QUIET = 0.03
"""Seconds without CPU use after which we assume that a thread in an unknown state is blocked."""

_STARTUP_CPU = 0.5
"""A process that has used more CPU seconds than this without blocking is computing, not merely starting."""

_FIFO_FUNCTIONS = (b"wait_for_partner", b"fifo_open")
_PASSIVE_FUNCTIONS = (b"do_wait", b"pipe_read", b"pipe_write", b"pipe_wait", b"_accept", *_FIFO_FUNCTIONS)
"""Parts of the names of kernel functions that have no timeout."""

_NETWORK_FUNCTIONS = (b"sk_wait_data", b"wait_woken", b"skb_wait_for_more_packets")
_LOCK_FUNCTIONS = (b"lock_inode_wait", b"fcntl_setlk", b"lock_file_wait")
_IDLE_FUNCTIONS = (*_NETWORK_FUNCTIONS, *_LOCK_FUNCTIONS, b"unix_stream", b"futex", b"sigsuspend", b"sys_pause")
"""The same for Python programs. The timeout of a futex is hidden from us only if the process is no descendant."""

_AWAITED = {
    b"nanosleep": "a sleep in real time",
    b"futex": "a lock, with a timeout in real time",
    b"poll": "input or a timeout in real time",
    b"select": "input or a timeout in real time",
    b"sig": "a signal",
    **dict.fromkeys(_LOCK_FUNCTIONS, "the lock of a file"),
    **dict.fromkeys((*_NETWORK_FUNCTIONS, b"unix_stream"), "input from a socket or terminal"),
}


class Activity(NamedTuple):
    """The result of one look at a tree of processes."""

    state: str = RESTING
    pid: int = 0
    """A process that is not resting."""
    is_starting: bool = False
    """Whether a process is active but has used little CPU time, so that it will probably block soon."""
    cpu: float = 0.0
    """The most CPU seconds that any process has used since it was last seen blocked."""
    thread: int = 0
    """The thread of ``pid`` that is waiting, if we know it."""


class _Process(NamedTuple):
    states: set[str]
    cpu: float
    children: list[int]


class ProcessWatch:
    """Looks at trees of processes repeatedly, and compares each look with the previous one."""

    def __init__(self) -> None:
        self._cpu: dict[int, float] = {}
        self._cpu_when_blocked: dict[int, float] = {}
        self._quiet_since: float | None = None
        self._running: list[int] = []
        self._last: dict[int, _Process] = {}
        # Whether nothing in the last tree had changed. A change can give other processes new children.
        self._was_still = False
        self.non_clients: list[int] = []
        """The processes that the last look has only inferred to be resting."""

    def look(
        self, roots: Iterable[int], clients: Collection[int], ignored: Collection[int], passive: Collection[int] = ()
    ) -> Activity:
        """Classify ``roots`` and their descendants.

        ``clients`` have unanswered requests to the instance. Of the ``ignored`` processes, only the children count.
        The ``passive`` ones are resting whenever they are blocked.
        """
        if (starting := self._find_starting()) is not None:
            return starting
        roots = list(roots)
        tree = self._read_tree(roots, ignored)
        for shell in [pid for pid in roots if pid in tree and not tree[pid].children and pid not in ignored]:
            if orphans := find_orphans(shell):
                # The shell only waits for these to close the job's output.
                tree |= self._read_tree([pid for pid in orphans if pid not in tree], ignored)
                passive = [*passive, shell]
        relevant = {pid: process for pid, process in tree.items() if pid not in ignored}
        previous, self._cpu = self._cpu, {pid: process.cpu for pid, process in relevant.items()}
        running = [pid for pid, process in relevant.items() if RUNNING in process.states]
        self._running = list(running)
        changed = {*running, *(pid for pid, cpu in self._cpu.items() if previous.get(pid) != cpu)}
        has_lost = not previous.keys() <= relevant.keys()
        self._last, self._was_still = relevant, not (changed or has_lost)
        if changed or has_lost or self._quiet_since is None:
            self._quiet_since = time.monotonic()
        unknown = [pid for pid, process in relevant.items() if UNKNOWN in process.states]
        is_unsure = bool(unknown) and time.monotonic() - self._quiet_since < QUIET

        self._cpu_when_blocked = {
            pid: self._cpu_when_blocked.get(pid, 0.0) if is_unsure or pid in changed else cpu
            for pid, cpu in self._cpu.items()
        }
        spent = [self._cpu[pid] - self._cpu_when_blocked[pid] for pid in changed]
        is_starting = has_lost or min(spent, default=_STARTUP_CPU) < _STARTUP_CPU or (is_unsure and not changed)
        running += [pid for pid in unknown if pid in changed]
        if running:
            return Activity(WORKING, running[0], is_starting, max(spent))
        waiting = _find_waiting(tree, relevant.keys() - set(passive), {*clients, *passive})
        # If nothing else here waits on the instance, the input may well come from a program that we do not watch.
        while waiting and not relevant.keys().isdisjoint(clients) and awaits_job_input(waiting):
            passive = [*passive, waiting]
            waiting = _find_waiting(tree, relevant.keys() - set(passive), {*clients, *passive})
        if waiting:
            return Activity(WAITING, waiting, is_starting)
        if changed or has_lost or is_unsure:
            return Activity(WORKING, min(changed, default=0), is_starting=True)
        if unknown:
            # The caller will now wake processes, and we could not tell them from blocked ones before they have run.
            self._quiet_since = None
        self.non_clients = [pid for pid in relevant if pid not in clients]
        return Activity()

    def has_seen(self, pid: int) -> bool:
        """Whether a process was part of the last look."""
        return pid in self._last

    def is_suspended(self, pid: int) -> bool:
        """Whether a process of the last look was stopped by a signal."""
        last = self._last.get(pid)
        return last is not None and last.states in ({PASSIVE}, {UNKNOWN}) and process_table.is_suspended(pid)

    def note_blocked(self, pid: int, cpu: float) -> None:
        """Record the result of :func:`blocked_cpu`, which counts as the previous look at this process."""
        if self._cpu.get(pid, cpu) != cpu:
            self._cpu[pid], self._was_still, self._quiet_since = cpu, False, None

    def _read_tree(self, roots: Iterable[int], ignored: Collection[int]) -> dict[int, _Process]:
        """Read the live processes among ``roots`` and their descendants, parents before their children.

        A look costs little more than the files that it reads, so those that cannot have changed are not read again.
        """
        children_of = process_table.children_finder()
        read = _read_from_proc if process_table.has_proc() else _read_from_psutil
        tree: dict[int, _Process] = {}
        pending = list(roots)
        for pid in pending:
            if pid in tree:
                continue
            if pid in ignored:
                tree[pid] = _Process(set(), 0.0, children_of(pid))
            elif (last := self._last.get(pid)) is not None and _has_slept(pid, last):
                if not self._was_still:
                    last = _Process(last.states, last.cpu, process_table.children_of_single_thread(pid, children_of))
                tree[pid] = last
            elif (found := read(pid)) is not None:
                tree[pid] = _Process(*found, children_of(pid))
            else:
                continue
            pending += tree[pid].children
        return tree

    def _find_starting(self) -> Activity | None:
        """Check whether a process of the last look is still starting. That is much cheaper than reading the tree."""
        while self._running:
            pid = self._running[-1]
            states, cpu = _read_from_proc(pid) or (set(), 0.0)
            spent = cpu - self._cpu_when_blocked[pid]
            if RUNNING in states and spent < _STARTUP_CPU:
                return Activity(WORKING, pid, is_starting=True, cpu=spent)
            self._running.pop()
        return None


def blocked_cpu(pid: int) -> float | None:
    """The CPU seconds of a process, if all its threads are known to be blocked."""
    found = _read_from_proc(pid)
    return found[1] if found is not None and found[0].isdisjoint((RUNNING, UNKNOWN)) else None


def is_passive(pid: int) -> bool:
    """Whether all threads of a process are known to be blocked until another thread or process acts."""
    found = _read_from_proc(pid) if process_table.has_proc() else None
    if found is None or found[0] != {BLOCKED}:
        return found is not None and found[0] == {PASSIVE}
    if is_shell(pid):
        tasks = process_table.children_finder()(pid)
        return bool(tasks) and (all(map(process_table.is_suspended, tasks)) or awaits_job_input(pid))
    return all(_waits_for_file(pid, thread) for thread in process_table.threads_of(pid))


def _waits_for_file(pid: int, thread_id: int) -> bool:
    """Whether a thread waits, without a timeout, for a file's lock (``flock``) or for its change (``tail -f``)."""
    function = process_table.read_file(f"{pid}/task/{thread_id}", "wchan")
    if any(name in function for name in _LOCK_FUNCTIONS):
        return not real_sleep.expects_alarm(pid)
    return real_sleep.has_timeout(pid, thread_id) is False and "anon_inode:inotify" in process_table.open_files(pid)


def is_idle_thread(pid: int, thread_id: int) -> bool:
    """Whether a thread of a Python program is blocked without a timeout, until another thread or process acts.

    Python implements the timeouts of sockets with poll(), so a thread that is blocked in recv() has none.
    """
    state, _ = read_thread(pid, thread_id) or (RUNNING, 0.0)
    function = process_table.read_file(f"{pid}/task/{thread_id}", "wchan") if state == BLOCKED else b""
    if b"sigtimedwait" in function:
        return real_sleep.has_timeout(pid, thread_id) is False
    return state == PASSIVE or any(name in function for name in _IDLE_FUNCTIONS)


def reads_from_network(pid: int, thread_id: int) -> bool:
    """Whether a thread is blocked reading from a network socket."""
    function = process_table.read_file(f"{pid}/task/{thread_id}", "wchan")
    return any(name in function for name in _NETWORK_FUNCTIONS)


def waits_on_socket(pid: int, thread_id: int) -> bool:
    """Whether a thread is blocked in a call that the timeouts of a socket apply to."""
    function = process_table.read_file(f"{pid}/task/{thread_id}", "wchan")
    return any(
        name in function for name in (*_NETWORK_FUNCTIONS, b"unix_", b"_accept", b"sock_alloc_send", b"sk_stream")
    )


def describe_wait(pid: int, thread_id: int) -> str:
    """Say what a blocked thread is waiting for."""
    function = process_table.read_file(f"{pid}/task/{thread_id}", "wchan")
    return next((text for name, text in _AWAITED.items() if name in function), "something other than the instance")


def _find_waiting(tree: dict[int, _Process], relevant: Collection[int], clients: Collection[int]) -> int:
    """Return a process that waits for something we cannot see, or 0."""
    parents = {child: pid for pid, process in tree.items() for child in process.children}
    served: set[int] = set()
    for pid in clients:
        while pid in tree and pid not in served:
            served.add(pid)
            pid = parents.get(pid, 0)
    for pid, process in reversed(tree.items()):
        if pid in relevant and (TIMED in process.states or not (pid in served or process.states <= {PASSIVE})):
            return pid
    return 0


def _has_slept(pid: int, before: _Process) -> bool:
    """Whether a process with one thread is blocked, and has not run since it was read."""
    if not before.states.isdisjoint((RUNNING, UNKNOWN)):
        return False
    fields = process_table.read_status(pid)
    if fields[:1] != [b"S"] or fields[17] != b"1":
        return False
    precise = process_table.read_file(pid, "schedstat").split()
    return bool(precise) and int(precise[0]) / 1e9 == before.cpu


def _read_from_proc(pid: int) -> tuple[set[str], float] | None:
    threads = [read_thread(pid, thread) for thread in process_table.threads_of(pid)]
    alive = [thread for thread in threads if thread is not None]
    return ({state for state, _ in alive}, sum(cpu for _, cpu in alive)) if alive else None


def _read_from_psutil(pid: int) -> tuple[set[str], float] | None:
    import psutil

    try:
        process = psutil.Process(pid)
        return None if process.status() == psutil.STATUS_ZOMBIE else ({UNKNOWN}, sum(process.cpu_times()[:2]))
    except psutil.Error:
        return None


def read_thread(pid: int, thread_id: int) -> tuple[str, float] | None:
    """The state and the CPU seconds of a thread, from /proc; None if the thread has exited."""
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
    return _blocked_state(path) if precise else UNKNOWN, cpu


def _blocked_state(path: str) -> str:
    function = process_table.read_file(path, "wchan")
    if function in (b"", b"0"):
        return UNKNOWN
    if b"nanosleep" in function:
        return TIMED
    if b"futex" in function:
        # The fields are the number of the system call and its arguments. The fourth argument is the timeout.
        timeout = process_table.read_file(path, "syscall").split()[4:5]
        return BLOCKED if not timeout else PASSIVE if timeout == [b"0x0"] else TIMED
    return PASSIVE if any(name in function for name in _PASSIVE_FUNCTIONS) else BLOCKED
