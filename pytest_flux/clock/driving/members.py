"""The processes that have joined the clock, as the test sees them (see ``member.py``)."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator
from contextlib import suppress

from pytest_flux.clock import thresholds
from pytest_flux.clock.errors import ClockError
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.member import CHECK, WAKE_ALL, WAKE_FIRST
from pytest_flux.clock.following.polls import Polls
from pytest_flux.clock.following.threads import ThreadWatch
from pytest_flux.clock.holds import CHANGED, Hold
from pytest_flux.clock.inspection import activity
from pytest_flux.clock.inspection.outsiders import Outsiders
from pytest_flux.environment import following, scratch
from pytest_flux.system import process_table
from pytest_flux.system.directories import discard_tree
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, accept, is_served, socket
from pytest_flux.system.unpatched import os, time


class Members:
    """Creates the directory at which processes join. Raises ClockError if another process has done so."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._path = following.driver_socket(directory)
        if is_served(self._path):
            raise ClockError("clock.follow(processes=True): another process already moves this instance's clock")
        self._remove_files()
        os.mkdir(directory, 0o700)
        self.board = shared.Board(directory, create=True)
        self._listener = socket(AF_UNIX, SOCK_STREAM)
        scratch.record(os.path.dirname(self._path), self._path)
        self._listener.bind(self._path)
        os.chmod(self._path, 0o700)
        self._listener.listen(4096)
        self._listener.setblocking(False)
        self._connections: dict[int, socket] = {}
        self._declared: dict[int, shared.Declaration] = {}
        self._kept: dict[int, int] = {}
        self.outsiders = Outsiders(directory)
        self._checked: object = None
        self.last_woken = 0
        self.remaining: list[int] = []
        """The process ids of the members at :meth:`close`."""
        self._threads = ThreadWatch()

    def close(self) -> None:
        """Let all members return to real time."""
        self.board.fields[shared.ENDED] = time.monotonic_ns()
        self._remove_files()
        self.forget()
        self.board.close()

    def forget(self) -> None:
        """Close the sockets. A forked process does that, so that members notice if the test dies."""
        for connection in (self._listener, *self._connections.values()):
            connection.close()
        while self._kept:
            os.close(self._kept.popitem()[1])

    def keep_tables(self) -> None:
        """Open the tables of the members, because the instance is about to end and remove their directory."""
        kept = {}
        for name in filter(str.isdigit, os.listdir(self._directory)):
            with suppress(FileNotFoundError):
                kept[int(name)] = os.open(f"{self._directory}/{name}", os.O_RDONLY)
        self._kept = kept

    def _remove_files(self) -> None:
        with suppress(FileNotFoundError):
            os.unlink(self._path)
        # A process that is just joining may add a file at any moment, but not after the directory has a new name.
        with suppress(FileNotFoundError):
            os.rename(self._directory, removed := f"{self._directory}-{os.urandom(4).hex()}")
            self.remaining = [int(name) for name in os.listdir(removed) if name.isdigit()]
            discard_tree(removed)

    def pids(self) -> list[int]:
        """The process ids of the members."""
        if self._kept:
            # A process can no longer connect to us, and without a connection we cannot wake it.
            self._accept_agents()
            return [pid for pid in sorted(self._kept.keys() & self._connections) if _is_open(self._connections[pid])]
        try:
            names = os.listdir(self._directory)
        except FileNotFoundError:
            # The instance has ended, and removed its directory.
            return []
        pids = []
        for pid in sorted(int(name) for name in names if name.isdigit()):
            if not process_table.has_exited(pid):
                pids.append(pid)
                continue
            with suppress(FileNotFoundError):
                os.unlink(f"{self._directory}/{pid}")
        for pid in self._connections.keys() - pids:
            self._connections.pop(pid).close()
        return pids

    @property
    def may_jump_locally(self) -> bool:
        """Whether a member is allowed to move time by itself."""
        return bool(self.board.fields[shared.LESSEE])

    def end_local_jumps(self) -> None:
        """Withdraw that permission."""
        self.board.fields[shared.LESSEE] = 0

    def is_last_woken_running(self) -> bool:
        """Whether the member that was woken last is still at work. Finding that out is much cheaper than a look."""
        if process_table.is_runnable(self.last_woken):
            return True
        # A look would only delay the answer that it is waiting for.
        declared = self._read_declaration(self.last_woken)
        return declared is not None and declared.is_busy

    def find_blocked(self) -> dict[str, float]:
        """The arguments ``blocked`` and ``cpu`` of a look, if the member that was woken last is blocked again."""
        cpu = activity.blocked_cpu(self.last_woken)
        return {} if cpu is None else {"blocked": self.last_woken, "cpu": cpu}

    def read(self, pids: list[int]) -> None:
        """Read the declarations, which the other methods use."""
        found = {pid: self._read_declaration(pid) for pid in pids}
        self._declared = {pid: each for pid, each in found.items() if each is not None}

    def _read_declaration(self, pid: int) -> shared.Declaration | None:
        kept = self._kept.get(pid)
        return shared.read_declaration(self._directory, pid) if kept is None else shared.read_table(kept)

    def read_polls(self) -> Iterator[tuple[int, Polls]]:
        """The id and the present polls of each member. Any thread may call this."""
        for pid in list(self._declared):
            with suppress(OSError):
                if (declared := self._read_declaration(pid)) is not None:
                    yield pid, declared.read_polls()

    def find_holds(self, inferred: Collection[int]) -> list[Hold]:
        """Look at the threads that are not in one of our waits. The members and ``inferred`` must be blocked."""
        holds = []
        for pid, declared in self._declared.items():
            if declared.is_busy:
                return [Hold(CHANGED, pid)]
            for thread in declared.running:
                holds += self._threads.look_at_member(pid, thread, has_socket_timeouts=declared.has_socket_timeouts)
        return holds + self.outsiders.find_holds(self._declared, inferred)

    def _deadlines(self) -> list[tuple[float, int]]:
        event = self.board.fields[shared.EVENT]
        timed = [
            (each.deadline_after(event), pid) for pid, each in self._declared.items() if each.deadline != math.inf
        ]
        return sorted(each for each in timed if not process_table.is_suspended(each[1]))

    def next_deadline(self) -> float:
        """When the first member is due."""
        return min(self._deadlines(), default=(math.inf, 0))[0]

    @property
    def has_released_thread(self) -> bool:
        """Whether a thread of a member is due because another one has released it."""
        return any(self._declared[pid].is_released for _, pid in self._deadlines())

    def check_polled_waits(self, progress: object) -> bool:
        """Let members check the waits that have no descriptor. Return False if nothing has changed since they did."""
        state = (progress, {pid: each.waits for pid, each in self._declared.items()})
        polled = [pid for pid, each in self._declared.items() if each.is_polled]
        if not polled or state == self._checked:
            return False
        self._checked = state
        for pid in polled:
            self._send(pid, CHECK)
        return True

    def wake_first(self, now: int, limit: float) -> bool:
        """Wake the first member that is due, and let it jump locally up to ``limit``. Return whether there is one."""
        deadlines = self._deadlines()
        if not deadlines or deadlines[0][0] > now:
            return False
        (_, pid), fields = deadlines[0], self.board.fields
        fields[shared.LIMIT] = int(min(limit, shared.NEVER, *(deadline for deadline, _ in deadlines[1:2])))
        fields[shared.LESSEE] = self.last_woken = pid
        self._send(pid, WAKE_FIRST)
        return True

    def wake_all(self, now: int) -> None:
        """Wake all members that are due."""
        for pid, declared in self._declared.items():
            if declared.deadline_after(self.board.fields[shared.EVENT]) <= now or declared.is_polled:
                self._send(pid, WAKE_ALL)

    def _send(self, pid: int, message: bytes) -> None:
        self._accept_agents()
        # An agent that has not connected yet is running, so this is repeated after the next look.
        with suppress(KeyError, OSError):
            self._connections[pid].send(message)

    def _accept_agents(self) -> None:
        while True:
            try:
                connection = accept(self._listener)
            except BlockingIOError:
                return
            try:
                connection.settimeout(thresholds.GREETING_TIMEOUT)
                pid = int(connection.recv(32))
            except (OSError, ValueError):
                connection.close()
                continue
            connection.setblocking(False)
            if pid in self._connections:
                # The process has executed another Python program.
                self._connections[pid].close()
            self._connections[pid] = connection


def _is_open(connection: socket) -> bool:
    """Whether an agent is still there. It sends nothing after its process id, so there is only an end to read."""
    try:
        return bool(connection.recv(1))
    except OSError as error:
        return isinstance(error, BlockingIOError)
