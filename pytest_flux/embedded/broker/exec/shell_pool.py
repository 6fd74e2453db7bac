"""Give job shells their processes, and fork as few of them as possible.

One broker runs the shells of all fake nodes, and each process costs it milliseconds and over 2 MiB. So in a job of
many nodes, the shells start in turn, which lets later ones reuse the processes of short tasks such as ``hostname``.
The brokers of a nested instance are not short, but they never signal their parent, so their shells share one process.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from pytest_flux.embedded.broker.exec.shell_process import Answer, ShellProcess
from pytest_flux.reactor.reactor import Reactor

_MAX_SPARE = 8


class SharedProcess(ShellProcess):
    """The process of several shells of one job. ``users`` has the callbacks ``ended`` and ``backlogged`` by rank."""

    def __init__(self, reactor: Reactor) -> None:
        super().__init__(reactor)
        self.users: dict[int, tuple[Callable[[int], None], Callable[[bool], None]]] = {}
        self.ended, self.backlogged = self._report_end, self._report_backlog

    def close_files(self, answered: Answer) -> None:
        """Leave the files open for the other shells. They are closed when the last one has left."""
        answered(0, 0)

    def _report_end(self, status: int) -> None:
        for ended, _ in list(self.users.values()):
            ended(status)

    def _report_backlog(self, is_backlogged: bool) -> None:
        for _, backlogged in self.users.values():
            backlogged(is_backlogged)


class ShellProcesses:
    """The processes for the shells of one broker. Free ones are reused."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._free: list[ShellProcess] = []
        self._used: set[ShellProcess] = set()
        self._shared: dict[int, SharedProcess] = {}
        self._turns: deque[Callable[[], None]] = deque()

    def in_turn(self, start: Callable[[], None]) -> None:
        """Call ``start`` soon. One shell starts in each round of the reactor, so none can block the others."""
        if not self._turns:
            self._reactor.call_soon(self._next_turn)
        self._turns.append(start)

    def _next_turn(self) -> None:
        start = self._turns.popleft()
        if self._turns:
            self._reactor.call_soon(self._next_turn)
        start()

    def take(self, cpus: frozenset[int] | None = None) -> ShellProcess:
        """Get a process for one job. Raises OSError if none can be started.

        The process runs on ``cpus``, or if that is None, on the processors of the broker.
        """
        self._free = [process for process in self._free if process.is_idle]
        # Prefer a process that is already bound to these processors.
        process = next((process for process in self._free if process.cpus == cpus), None)
        if process is not None:
            self._free.remove(process)
        elif self._free:
            process = self._free.pop()
        else:
            process = ShellProcess(self._reactor)
        process.cpus = cpus
        self._used.add(process)
        return process

    def share(
        self, job_id: int, rank: int, ended: Callable[[int], None], backlogged: Callable[[bool], None]
    ) -> SharedProcess:
        """Get the process that the shells of a job share. Raises OSError if it cannot be started."""
        if job_id not in self._shared:
            self._shared[job_id] = SharedProcess(self._reactor)
        process = self._shared[job_id]
        process.users[rank] = ended, backlogged
        self._used.add(process)
        return process

    def leave(self, job_id: int, rank: int) -> None:
        """Undo :meth:`share`. The process is killed when its last shell leaves."""
        process = self._shared[job_id]
        del process.users[rank]
        if not process.users:
            self._used.discard(self._shared.pop(job_id))
            process.kill()

    def pids(self, *, spare: bool) -> list[int]:
        """The ids of the processes that are in use, or of the spare ones."""
        processes = self._free if spare else self._used
        return [process.pid for process in processes if process.pid]

    def give(self, process: ShellProcess) -> None:
        """Give the process of an ended job back to this pool, which keeps it for another job, or kills it."""
        self._used.discard(process)
        process.forget_shell()
        if process.is_idle and len(self._free) < _MAX_SPARE and process.is_unchanged:
            self._free.append(process)
        else:
            process.kill()

    def destroy(self) -> None:
        """Kill all processes."""
        for process in (*self._free, *self._used):
            process.kill()
        self._free.clear()
        self._used.clear()
