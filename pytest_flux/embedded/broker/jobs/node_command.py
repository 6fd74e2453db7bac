"""Run a command of the site on several nodes: a prolog, an epilog or housekeeping (flux-core's bulk-exec)."""

from __future__ import annotations

import errno
import json
import os
import signal
from collections import deque
from collections.abc import Callable, Mapping, Set
from functools import lru_cache, partial
from typing import TYPE_CHECKING

from pytest_flux.clock.thresholds import SHORT_SCRIPT
from pytest_flux.embedded import pedantic
from pytest_flux.environment.fake_node import node_environ
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.message import USERID_UNKNOWN
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.rexec import FLAGS_OUTPUT
from pytest_flux.protocol.site_model import IDLE

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Clock

_MAX_FAKE_NODES = 64
"""All fake nodes share this machine, so a command runs on at most this many at a time. The others wait their turn."""

_SLOW = 5.0
"""If a command runs for this many seconds on a node, the delay of the waiting nodes is reported."""

_FATAL = (signal.SIGHUP, signal.SIGINT, signal.SIGKILL, signal.SIGTERM)
"""A node that gets one of these signals while it waits for its turn does not run the command."""

_MAX_LINE = 4096
_UNREACHABLE = os.strerror(errno.EHOSTUNREACH)
_NOT_EXECUTABLE = (errno.EACCES, errno.ENOENT, errno.ENOEXEC, errno.ENOTDIR)
_LAUNCH_ERROR = "error launching process: "
_LAUNCH_CODES = {errno.EPERM: 126, errno.EACCES: 126, errno.ENOENT: 127, errno.EHOSTUNREACH: 0}
"""Exit codes for a command that could not run. A lost node is not the command's fault."""


def nodes_of(job: Job) -> tuple[ResourceSet, str, Mapping[int, str]]:
    """A job's resources, the idset of its ranks, and their host names."""
    return _decode_nodes(json.dumps(job.R))


@lru_cache(maxsize=8)
def _decode_nodes(text: str) -> tuple[ResourceSet, str, Mapping[int, str]]:
    # All three scripts need this, and for a large job it costs more than a modelled script itself.
    resources = ResourceSet.decode(json.loads(text))
    return resources, resources.ranks, {rank: node.hostname for rank, node in resources.nodes.items()}


class NodeCommand:
    """A command that runs once on each of ``hosts``, which maps ranks to host names.

    ``output`` is called with the rank, the stream and each line. ``finished`` is called once for each rank with the
    wait status, and with the reason if the command could not be run. By then, the rank has left ``active``.
    With ``per_rank=False``, the command runs beside the job manager, even if the fake node 0 is switched off.
    """

    def __init__(
        self,
        clock: Clock,
        router: Router,
        command: list[str],
        environ: Mapping[str, str],
        hosts: Mapping[int, str],
        output: Callable[[int, str, str], None],
        finished: Callable[[int, int, str | None], None],
        *,
        per_rank: bool = True,
    ) -> None:
        self.hosts = hosts
        self.active = set(hosts)
        self._clock = clock
        self._router = router
        self._unreachable = router.powered_off if per_rank else set()
        self._command = command
        self._environ = environ
        self._output = output
        self._finished = finished
        self._waiting = deque(hosts)
        self._start_times: dict[int, float] = {}
        self._has_reported = self._is_starting = False
        self._pids: dict[int, int] = {}
        self._refusals: dict[int, Message] = {}
        self._statuses: dict[int, int] = {}
        self._signals: dict[int, int] = {}
        self._partial_lines: dict[tuple[int, str], bytes] = {}

    def runtimes(self) -> dict[int, float]:
        """For each rank that is running the command, the seconds since it started."""
        now = self._clock.time()
        return {rank: now - start for rank, start in self._start_times.items()}

    def start(self) -> None:
        """Start the command."""
        self._router.on_power_off.append(self._drop_unreachable)
        self._start_waiting()

    def _start_waiting(self) -> None:
        # Responses can arrive before rpc() returns, and must not start the next node recursively.
        if self._is_starting:
            return
        self._is_starting, now = True, self._clock.time()
        most = _MAX_FAKE_NODES if self._router.has_fake_nodes else len(self.hosts)
        while self._waiting and len(self._start_times) < most:
            rank = self._waiting.popleft()
            if rank in self._unreachable:
                self._finish(rank, 0, _UNREACHABLE)
            elif self._signals.get(rank) in _FATAL:
                self._finish(rank, self._signals.pop(rank), None)
            elif rank in self.active:
                self._start_times[rank] = now
                self._launch(rank)
                self._deliver_signal(rank)
        self._is_starting = False

    def _launch(self, rank: int) -> None:
        nodeid = self._router.broker_of(rank)
        if nodeid in self._refusals:
            # The fake nodes of a broker share its files. Thousands of failing attempts would block it for seconds.
            self._follow(rank, self._refusals[nodeid])
            return
        environ = dict(self._environ)
        if self._router.has_fake_nodes:
            environ |= node_environ(self.hosts[rank], rank, environ)
        command = {"cmdline": self._command, "env": environ, "opts": {}, "channels": []}
        request = {"cmd": command, "flags": FLAGS_OUTPUT, "local_flags": 0}
        self._router.rpc("rexec.exec", request, partial(self._follow, rank), nodeid=nodeid, streaming=True)

    def kill(self, signum: int, ranks: Set[int] | None = None) -> None:
        """Send a signal to the command on some or all ranks. A process that has not started yet gets it later."""
        targets = self.active if ranks is None else self.active & ranks
        for rank in sorted(targets):
            self._signals[rank] = signum
            self._deliver_signal(rank)

    def skip(self) -> None:
        """Succeed immediately if the command is only modelled. A real one runs on."""

    def drop_killed(self) -> None:
        """Finish the waiting nodes that got a fatal signal now, instead of in their turn."""
        for rank in [rank for rank in self._waiting if self._signals.get(rank) in _FATAL]:
            self._finish(rank, self._signals.pop(rank, 0), None)

    def abandon(self, ranks: set[int]) -> None:
        """Stop waiting for these ranks. Their processes are only killed if other fake nodes need their turn."""
        if self._waiting:
            self.kill(signal.SIGKILL, ranks)
        for rank in sorted(ranks):
            self._finish(rank, 0, None)

    def _deliver_signal(self, rank: int) -> None:
        if rank in self._pids and rank in self._signals:
            request = {"pid": self._pids[rank], "signum": self._signals.pop(rank)}
            self._router.rpc("rexec.kill", request, nodeid=self._router.broker_of(rank))

    def _drop_unreachable(self) -> None:
        lost = self.active & self._unreachable
        self.kill(signal.SIGKILL, lost)
        for rank in sorted(lost):
            self._finish(rank, 0, _UNREACHABLE)

    def _follow(self, rank: int, message: Message) -> None:
        if message.errnum in _NOT_EXECUTABLE:
            self._refusals[self._router.broker_of(rank)] = message
        if message.errnum:
            self._finish(rank, *self._outcome(rank, message))
            return
        response = message.json()
        if response["type"] == "started":
            self._pids[rank] = response["pid"]
            # Until rpc() has returned, our own rexec service does not know the process.
            if not self._is_starting:
                self._deliver_signal(rank)
        elif response["type"] == "output":
            io = decode_io(response["io"])
            *lines, rest = (self._partial_lines.pop((rank, io.stream), b"") + io.data).split(b"\n")
            if rest and (io.eof or len(rest) > _MAX_LINE):
                lines.append(rest)
            elif rest:
                self._partial_lines[rank, io.stream] = rest
            for line in lines:
                self._output(rank, io.stream, line.decode("utf-8", "replace"))
        elif response["type"] == "finished":
            self._statuses[rank] = response["status"]

    def _finish(self, rank: int, status: int, error: str | None) -> None:
        if rank not in self.active:
            return
        self.active.remove(rank)
        if not self.active:
            self._router.on_power_off.remove(self._drop_unreachable)
        now = self._clock.time()
        runtime = now - self._start_times.pop(rank, now)
        if runtime >= _SLOW and self._waiting and not self._has_reported and pedantic.report is not None:
            self._has_reported = True
            pedantic.report(
                f"the prolog, epilog or housekeeping command {self._command[0]} ran on {_MAX_FAKE_NODES} fake nodes"
                " at a time; flux-core runs it on all nodes of a job together, and finishes sooner"
            )
        self._finished(rank, status, error)
        self._start_waiting()

    def _outcome(self, rank: int, message: Message) -> tuple[int, str | None]:
        if message.errnum == errno.ENODATA:
            return self._statuses.pop(rank, 0), None
        reason = message.text() or os.strerror(message.errnum)
        if rank not in self._pids and not reason.startswith(_LAUNCH_ERROR):
            reason = _LAUNCH_ERROR + reason
        return _LAUNCH_CODES.get(message.errnum, 1) << 8, reason


class IdleCommand(NodeCommand):
    """Stands in for a script that only works on the site: it holds all nodes with one timer, and then succeeds.

    ``finished`` is called only for the last of the ranks that succeed together.
    """

    def start(self) -> None:
        """Start the timer."""
        self._waiting.clear()
        self._start_times = dict.fromkeys(self.hosts, self._clock.time())
        seconds = parse_duration(self._command[1])
        self._timer = self._clock.call_later(seconds, self.skip)
        self._timer.userid = USERID_UNKNOWN
        if 0 < seconds <= SHORT_SCRIPT:
            # Pedantic mode adds such scripts to tests that have no reason to move their manual clock.
            self._clock.expire_if_unattended(self._timer, seconds)
        super().start()
        self._drop_unreachable()

    def kill(self, signum: int, ranks: Set[int] | None = None) -> None:
        """End the wait on some or all ranks, if the signal would end a script."""
        killed = sorted(self.active if ranks is None else self.active & ranks)

        def die() -> None:
            for rank in killed:
                self._finish(rank, int(signum), None)

        if killed and signum in _FATAL:
            # Callers expect a process, which does not die before kill() returns.
            self._clock.call_later(0, die)

    def skip(self) -> None:
        """Succeed on all remaining ranks."""
        if self.active:
            last = max(self.active)
            self.active = {last}
            self._finish(last, 0, None)

    def _finish(self, rank: int, status: int, error: str | None) -> None:
        super()._finish(rank, status, error)
        if not self.active:
            self._timer.cancel()


def command_type(command: list[str]) -> type[NodeCommand]:
    """The class that runs a configured command."""
    return IdleCommand if len(command) == 2 and command[0] == IDLE else NodeCommand
