"""Run a command of the site on several nodes: a prolog, an epilog or housekeeping (flux-core's bulk-exec)."""

from __future__ import annotations

import errno
import os
from collections import deque
from functools import partial

from pytest_flux import pedantic
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.rexec import FLAGS_OUTPUT
from pytest_flux.system.fake_node import node_environ

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Container, Mapping

    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Clock

_MAX_FAKE_NODES = 64
"""All fake nodes share this machine, so a command runs on at most this many at a time. The others wait their turn."""

_SLOW = 5.0
"""If a command runs for this many seconds on a node, the delay of the waiting nodes is reported."""

_MAX_LINE = 4096
_LAUNCH_ERROR = "error launching process: "
_LAUNCH_CODES = {errno.EPERM: 126, errno.EACCES: 126, errno.ENOENT: 127, errno.EHOSTUNREACH: 0}
"""Exit codes for a command that could not run. A lost node is not the command's fault."""


class NodeCommand:
    """A command that runs once on each of ``hosts``, which maps ranks to host names.

    ``output`` is called with the rank, the stream and each line. ``finished`` is called once for each rank with the
    wait status, and with the reason if the command could not be run. By then, the rank has left ``active``.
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
    ) -> None:
        self.hosts = hosts
        self.active = set(hosts)
        self._clock = clock
        self._router = router
        self._command = command
        self._environ = environ
        self._output = output
        self._finished = finished
        self._waiting = deque(hosts)
        self._start_times: dict[int, float] = {}
        self._has_reported = False
        self._pids: dict[int, int] = {}
        self._statuses: dict[int, int] = {}
        self._early_signals: dict[int, int] = {}
        self._partial_lines: dict[tuple[int, str], bytes] = {}

    def runtimes(self) -> dict[int, float]:
        """For each rank that is running the command, the seconds since it started."""
        now = self._clock.time()
        return {rank: now - start for rank, start in self._start_times.items()}

    def start(self) -> None:
        """Start the command."""
        now = self._clock.time()
        for _ in range(_MAX_FAKE_NODES if self._router.has_fake_nodes else len(self._waiting)):
            self._start_next(now)

    def _start_next(self, now: float) -> None:
        if not self._waiting:
            return
        rank = self._waiting.popleft()
        self._start_times[rank] = now
        environ = dict(self._environ)
        if self._router.has_fake_nodes:
            environ |= node_environ(self.hosts[rank], rank, environ)
        command = {"cmdline": self._command, "env": environ, "opts": {}, "channels": []}
        request = {"cmd": command, "flags": FLAGS_OUTPUT, "local_flags": 0}
        nodeid = self._router.broker_of(rank)
        self._router.rpc("rexec.exec", request, partial(self._follow, rank), nodeid=nodeid, streaming=True)

    def kill(self, signum: int, ranks: Container[int] | None = None) -> None:
        """Send a signal to the command on some or all ranks. A process that has not started yet gets it later."""
        for rank in sorted(self.active):
            if ranks is not None and rank not in ranks:
                continue
            if rank in self._pids:
                request = {"pid": self._pids[rank], "signum": signum}
                self._router.rpc("rexec.kill", request, nodeid=self._router.broker_of(rank))
            else:
                self._early_signals[rank] = signum

    def _follow(self, rank: int, message: Message) -> None:
        if message.errnum:
            self._finish(rank, message)
            return
        response = message.json()
        if response["type"] == "started":
            self._pids[rank] = response["pid"]
            if rank in self._early_signals:
                self.kill(self._early_signals.pop(rank), [rank])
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

    def _finish(self, rank: int, message: Message) -> None:
        self.active.discard(rank)
        now = self._clock.time()
        runtime = now - self._start_times.pop(rank)
        if runtime >= _SLOW and self._waiting and not self._has_reported and pedantic.report is not None:
            self._has_reported = True
            pedantic.report(
                f"the prolog, epilog or housekeeping command {self._command[0]} ran on {_MAX_FAKE_NODES} fake nodes"
                " at a time; flux-core runs it on all nodes of a job together, and finishes sooner"
            )
        self._start_next(now)
        if message.errnum == errno.ENODATA:
            self._finished(rank, self._statuses.pop(rank, 0), None)
            return
        reason = message.text() or os.strerror(message.errnum)
        if rank not in self._pids and not reason.startswith(_LAUNCH_ERROR):
            reason = _LAUNCH_ERROR + reason
        self._finished(rank, _LAUNCH_CODES.get(message.errnum, 1) << 8, reason)
