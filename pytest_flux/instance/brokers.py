"""Single brokers of an instance: to inspect them, and to cause faults on purpose."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any, Protocol, SupportsIndex, overload

from pytest_flux.client import waiting
from pytest_flux.client.hints import EMBEDDED_MARKER, Hinting
from pytest_flux.client.jobs import signal_number
from pytest_flux.client.timeouts import ROUND_TRIP, allows_no_time
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.log import LogText, by_writer
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import signal, time

if TYPE_CHECKING:
    from pytest_flux.client.timeouts import Timeout
    from pytest_flux.instance.broker_run import BrokerRun
    from pytest_flux.instance.settings import Settings


_GREETING_TIMEOUT = 2.0
"""The least time that the launcher gets to accept a connection, even for a wait with a timeout of 0."""

_INTERVAL = 0.005
"""The time between two looks at a broker that is about to exit, in seconds."""

# A broker shuts down or crashes on these signals. Real ones block most others.
_DEADLY = {signal.Signals[f"SIG{name}"] for name in "HUP INT QUIT TERM ALRM KILL ABRT SEGV FPE ILL SYS TRAP".split()}
# Rank 0 passes these on to the jobs.
_DEADLY_FOR_FOLLOWERS = {signal.SIGUSR1, signal.SIGUSR2}

_IS_OVER = (
    "the instance has ended with its last broker; to restart it, call stop() and then start() on the instance, and "
    "set statedir= to keep its jobs and keys"
)

_OTHER_NAMES = {
    "wait()": "returncode exit_code exitcode poll join",
    "kill(signal.SIGTERM)": "terminate signal",
    "stop()": "suspend pause freeze",
    "cont()": "resume unpause",
    "start()": "restart run",
    "'is_running'": "state status is_alive alive",
    "'log'": "logs output stderr",
    "FluxInstance.run('flux overlay status')": "host hostname uri",
}


class Supervised(Protocol):
    """The part of an instance's Lifecycle that a BrokerHandle uses."""

    settings: Settings
    run: BrokerRun

    @property
    def can_be_restored(self) -> bool:
        """Whether this process started the instance."""

    def timeout_or_default(self, timeout: Timeout | None) -> float:
        """Return ``timeout`` in seconds, or the instance's default."""


class BrokerHandle(Hinting):
    """A handle for controlling one broker process."""

    _others = _OTHER_NAMES

    def __init__(self, lifecycle: Supervised, rank: int) -> None:
        self.rank = rank
        self._lifecycle = lifecycle

    def __repr__(self) -> str:
        pid = self.pid
        return f"<broker {self.rank}, {'not running' if pid < 0 else f'pid {pid}'}>"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, BrokerHandle):
            return NotImplemented
        return self.rank == other.rank and self._lifecycle is other._lifecycle

    def __hash__(self) -> int:
        return hash(self.rank)

    def _ask(self, topic: str, payload: dict[str, Any], timeout: Timeout | None = None) -> dict[str, Any]:
        from pytest_flux.client.connection import Connection

        uri = f"local://{self._lifecycle.run.rundir}/start"
        waiting.before_request("")
        seconds = self._lifecycle.timeout_or_default(timeout)
        with waiting.real_time, Connection(uri, timeout=max(seconds, _GREETING_TIMEOUT)) as connection:
            return connection.rpc(topic, payload).get(seconds)

    def _ended_with(self, error: OSError) -> int:
        """Return the exit code if the end of the session has caused ``error``. Otherwise raise ``error``."""
        code = self._lifecycle.run.dead_brokers().get(self.rank)
        if code is None or isinstance(error, (FluxError, TimeoutError)):
            raise error
        return code

    @property
    def pid(self) -> int:
        """The process id; -1 if the broker is not running. After SIGKILL from :meth:`kill`, it is always -1."""
        if self.rank in self._lifecycle.run.ends.killed:
            return self._await_exit()
        return self._present_pid()

    def _await_exit(self) -> int:
        """Give a broker that has received a deadly signal the instance's timeout to exit. Return :attr:`pid`."""
        exiting = self._lifecycle.run.ends.exiting.get(self.rank)
        deadline = time.monotonic() + self._lifecycle.timeout_or_default(None)
        # Poll, because `start.wait` admits only one client for each rank, and another thread may call wait().
        while (pid := self._present_pid()) == exiting and time.monotonic() < deadline:
            time.sleep(_INTERVAL)
        return pid

    def _present_pid(self) -> int:
        try:
            return int(self._ask("start.status", {})["procs"][self.rank]["pid"])
        except InstanceError:
            # The instance has been stopped.
            return -1
        except OSError as error:
            self._ended_with(error)
            return -1

    @property
    def is_running(self) -> bool:
        """Whether the broker's process exists, even if it is suspended."""
        return self.pid >= 0

    @property
    def is_suspended(self) -> bool:
        """Whether the broker's process has been suspended with SIGSTOP."""
        return process_table.is_suspended(self.pid)

    def send_signal(self, signum: int | str) -> None:
        """Send a signal to the broker. If the broker is not running, do nothing."""
        self._ask("start.kill", {"rank": self.rank, "signum": signal_number(signum)})

    def kill(self, signum: int | str = signal.SIGKILL) -> None:
        """Kill the broker. If the instance then ends with an error, the error is not reported."""
        self._kill(signal_number(signum), is_excused=False)

    def _lose(self) -> None:
        """Kill the broker for a fault. The instance must outlive that, so the exit timeout does not start."""
        self._kill(signal.SIGKILL, is_excused=True)

    def _kill(self, signum: int, *, is_excused: bool) -> None:
        ends = self._lifecycle.run.ends
        ends.note_kill(self.rank, is_certain=signum == signal.SIGKILL, is_fault=is_excused)
        is_deadly = signum in _DEADLY or (self.rank > 0 and signum in _DEADLY_FOR_FOLLOWERS)
        if is_deadly and (pid := self._present_pid()) >= 0:
            ends.exiting[self.rank] = pid
        self._ask("start.kill", {"rank": self.rank, "signum": signum, "is_excused": is_excused})

    def stop(self) -> None:
        """Suspend the broker with SIGSTOP, so that it stops responding."""
        self.send_signal(signal.SIGSTOP)
        self._lifecycle.run.ends.suspended.add(self.rank)

    def cont(self) -> None:
        """Resume a suspended broker (SIGCONT)."""
        self.send_signal(signal.SIGCONT)
        self._lifecycle.run.ends.suspended.discard(self.rank)

    def start(self) -> None:
        """Start the broker again, once :meth:`kill` has ended it. Raises FluxError EEXIST if it is running.

        A real broker can rejoin its instance only with ``personality="system"``; otherwise the error is ENOTSUP.
        """
        ends = self._lifecycle.run.ends
        if self.rank in ends.killed:
            # Avoid polling: without rank 0, the other brokers exit, and soon nothing is left to restart it.
            try:
                self.wait()
            except FluxError:
                # Another thread is waiting already.
                self._await_exit()
        elif self.rank in ends.exiting and not self.is_suspended:
            # A suspended broker would not handle its signal.
            self._await_exit()
        if not self._can_rejoin() and not self.is_running:
            text = 'a real broker that was bootstrapped over PMI cannot rejoin its instance: use personality="system"'
            raise FluxError(errno.ENOTSUP, f"cannot restart broker {self.rank}: {text}. {EMBEDDED_MARKER}")
        try:
            self._ask("start.run", {"rank": self.rank})
        except FluxError as error:
            if error.errnum != errno.EEXIST:
                raise
            raise FluxError(errno.EEXIST, f"broker {self.rank} is already running (pid {self.pid})") from None
        except (FileNotFoundError, ConnectionError) as error:
            if self.rank in self._lifecycle.run.dead_brokers():
                # Programs may catch the error, so it keeps its type.
                error.strerror = f"cannot restart broker {self.rank}: {_IS_OVER} ({error.strerror})"
            raise
        self._lifecycle.run.note_restart(self.rank)

    def _can_rejoin(self) -> bool:
        """Whether a new broker process would be admitted. Over PMI, each real one has a key that only it knows."""
        lifecycle = self._lifecycle
        if lifecycle.settings.personality == "system" or not lifecycle.can_be_restored:
            return True
        return lifecycle.run.engine() == "embedded"

    def wait(self, timeout: Timeout | None = None) -> int:
        """Wait for the broker to exit and return its exit code (128 + n for signal n). Raises TimeoutError."""
        try:
            return self._wait(timeout)
        except OSError as error:
            return self._ended_with(error)

    def _wait(self, timeout: Timeout | None) -> int:
        request = {"rank": self.rank}
        try:
            return int(self._ask("start.wait", request, timeout)["exit_rc"])
        except TimeoutError:
            if not allows_no_time(timeout):
                raise
            if self._ask("start.status", {}, ROUND_TRIP)["procs"][self.rank]["pid"] >= 0:
                raise
        return int(self._ask("start.wait", request, ROUND_TRIP)["exit_rc"])

    @property
    def log(self) -> LogText:
        """The lines that the broker has logged to standard error so far."""
        return LogText("\n".join(by_writer(self._lifecycle.run.log).get(f"rank {self.rank}", [])))


class Brokers(list[BrokerHandle]):
    """The brokers of an instance, by rank. The IndexError for an unknown rank names the rank."""

    @overload
    def __getitem__(self, rank: SupportsIndex) -> BrokerHandle: ...

    @overload
    def __getitem__(self, rank: slice) -> list[BrokerHandle]: ...

    def __getitem__(self, rank: SupportsIndex | slice) -> BrokerHandle | list[BrokerHandle]:
        try:
            return super().__getitem__(rank)
        except IndexError:
            raise IndexError(f"rank {rank} of an instance of {len(self)}") from None
        except TypeError:
            raise TypeError(f"brokers[{rank!r}]: expected a rank, as in brokers[1]") from None
