"""End an instance early: by a signal, which escalates from orderly shutdown to SIGKILL, or by the exit timer."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.environment.login_node import owner_uri
from pytest_flux.launcher.descendants import kill_job_shells, kill_jobs
from pytest_flux.launcher.leader_signal import LeaderSignal
from pytest_flux.launcher.signal_pipe import COPY_INTERVAL
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.literals import DEFAULT_EXIT_TIMEOUT
from pytest_flux.protocol.message import FLAG_NORESPONSE, NODEID_ANY, REQUEST, RESPONSE, Message, encode_json
from pytest_flux.reactor.clock import Timer
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import os, signal

if TYPE_CHECKING:
    from pytest_flux.launcher.query import BrokerQuery
    from pytest_flux.launcher.witness import Witness


class Brokers(Protocol):
    """The interface to the brokers that are stopped."""

    def running(self) -> Collection[int]:
        """The ranks that are running."""

    def pid(self, rank: int) -> int:
        """Process id of a rank; -1 if it is not running."""

    def signal(self, signum: int) -> list[int]:
        """Send a signal to all running brokers, and return their ranks."""

    def resume(self) -> None:
        """Resume every suspended process of the instance."""

    def kill(self) -> None:
        """Kill every process of the instance."""


# If jobs still run _JOB_GRACE seconds after the signal, their processes are killed every _JOB_INTERVAL seconds.
_JOB_GRACE, _JOB_INTERVAL = 3.5, 0.1
# That misses processes without a job's environment, such as those of a batch script. So the shells are killed next.
_SHELL_GRACE = 4.5
# The signal that stops the instance is also sent to ranks that still run this many seconds after the end of rank 0.
_FOLLOW_GRACE = 1.0
# A rank 0 that has removed its socket has this many seconds to exit. It still gets the signal afterwards,
# because somebody else may have deleted the socket.
_EXIT_GRACE = 2.0
# A real rank 0 waits longer than we do for a job that has lost a node. So the shells are killed this many seconds
# after another rank has left.
_LOSS_GRACE = 5.0
# The interval, in seconds, between requests that keep real brokers from waiting for a dead neighbour.
_PROBE_INTERVAL = 0.1
# The time, in seconds, that rank 0 gets to confirm that it has killed the initial program.
_ANSWER_LIMIT = 1.0
_PUBLISH = "event.publish"


class Stopping:
    """Stops ``brokers``. Kills them if no broker exits for ``timeout`` seconds (20 if that is infinite).

    If the initial program is still running then, only that is killed, and the brokers get the same time again.

    If jobs delay the end of embedded brokers, the processes of these jobs are killed. ``rundir`` identifies them. An
    installed Flux (``is_real``) itself decides when to kill its jobs, unless it has lost a rank.
    """

    def __init__(self, reactor: Reactor, brokers: Brokers, timeout: float, rundir: str, *, is_real: bool) -> None:
        self._reactor = reactor
        self._brokers = brokers
        self._timeout = timeout if math.isfinite(timeout) else DEFAULT_EXIT_TIMEOUT
        self._rundir = rundir
        self._is_real = is_real
        self._needs_exit_grace = is_real
        self._leader = LeaderSignal(reactor, f"{rundir}/local-0", self._forward)
        self._timer: Timer | None = None
        self._job_timer: Timer | None = None
        self._shell_timer: Timer | None = None
        self._program_query: BrokerQuery | None = None
        self._has_lost_rank = False
        self.is_patient = False
        self._departed: set[int] = set()
        self._queries: dict[int, BrokerQuery] = {}
        self.signum = 0
        """The signal that is stopping the instance; 0 if there was none."""

    def leader_started(self) -> None:
        """Handle the start of rank 0."""
        self._needs_exit_grace = self._is_real
        if self._is_real:
            self._leader.watch_start()

    def wrapped_leader_booted(self) -> None:
        """Handle the boot of a wrapped rank 0. An exiting embedded broker blocks signals, but not its wrapper's."""
        self._needs_exit_grace = True

    def request(self, signum: int, witness: Witness | None = None) -> None:
        """Stop the brokers with ``signum``. The second call kills everything.

        ``witness`` knows whether rank 0 has received the signal, too. Without one, assume that it has not.
        """
        if self.signum:
            ranks = _encode(self._brokers.running())
            report(f"{signal.Signals(signum).name} while stopping: killed rank {ranks}")
            self._brokers.kill()
            return
        self.signum = signum
        # Resume suspended brokers and programs, because they cannot shut down while they are suspended.
        self._brokers.resume()
        self._wait(0 if witness is None else COPY_INTERVAL)
        if not self._is_real:
            # Kill jobs after a while: they may trap SIGTERM, keep forking, or hold output pipes outside of their
            # process group.
            self._job_timer = self._reactor.call_later(_JOB_GRACE, self._kill_jobs)
            self._shell_timer = self._reactor.call_later(_SHELL_GRACE, kill_job_shells)
        self._handle_losses()
        if witness is None:
            self._deliver(False)
        else:
            witness.ask(self._deliver)

    def broker_ended(self, rank: int, code: int) -> None:
        """Handle the end of a broker. ``code`` is its exit code, or a negative signal number."""
        if code:
            self.is_patient = False
        if rank == 0:
            self._leader.cancel()
            if (probe := self._queries.pop(0, None)) is not None:
                probe.cancel()
        else:
            self._departed.add(rank)
            self._has_lost_rank |= code != 0
        if not self.signum:
            return
        self._wait()
        self._handle_losses()
        if rank == 0:
            # After an orderly end of rank 0, the other ranks end by themselves, so give them time. If rank 0 was
            # killed, signal the other ranks immediately.
            self._reactor.call_later(_FOLLOW_GRACE if code >= 0 else 0, self._forward)

    def lift_timeout(self) -> None:
        """Let the brokers take any time, until one of them fails."""
        self.is_patient = True
        self._wait()

    def close(self) -> None:
        """Cancel timers and requests."""
        for timer in (self._job_timer, self._shell_timer):
            if timer is not None:
                timer.cancel()
        for query in self._queries.values():
            query.cancel()
        if self._program_query is not None:
            self._program_query.cancel()
        self._leader.cancel()

    def _deliver(self, has_signal: bool) -> None:
        if self._brokers.pid(0) < 0:
            self._forward()
        elif not has_signal and self._is_leader_exiting():
            self._wait(_EXIT_GRACE)
            self._leader.deliver_after(_EXIT_GRACE)
        else:
            self._leader.deliver(has_signal=has_signal)

    def _is_leader_exiting(self) -> bool:
        """Whether rank 0 seems to have finished its shutdown, so that a signal would kill it."""
        # If our own socket is missing too, the rundir has been deleted, and the broker may still be running.
        return self._needs_exit_grace and self._leader.has_lost_socket() and os.path.exists(f"{self._rundir}/start")

    def _forward(self) -> None:
        """Signal rank 0, which then shuts down the other ranks. If rank 0 has ended, signal the other ranks."""
        leader = self._brokers.pid(0)
        if leader >= 0:
            os.kill(leader, self.signum)
        else:
            for rank in self._brokers.signal(self.signum):
                if self._is_real and rank not in self._queries:
                    self._dismiss(rank, [])

    def _dismiss(self, rank: int, answers: list[dict[str, Any]]) -> None:
        """Poll the state of a real broker that has outlived rank 0, and answer its goodbye.

        Its parent may be dead, and it would wait a minute for the answer.
        """
        from pytest_flux.launcher.query import BrokerQuery

        path, again = f"{self._rundir}/local-{rank}", partial(self._dismiss, rank)
        if answers and answers[0].get("state") == "goodbye":
            query = BrokerQuery(self._reactor, path, (), lambda _: None, interval=_PROBE_INTERVAL, posts=_goodbyes())
        else:
            query = BrokerQuery(self._reactor, path, (("state-machine.get", {}),), again, interval=_PROBE_INTERVAL)
        self._queries[rank] = query

    def _handle_losses(self) -> None:
        """Keep a real rank 0 from waiting for ranks that have left, and for their jobs."""
        if not self._is_real or self._brokers.pid(0) < 0:
            return
        if self._shell_timer is None and self._departed.difference(self._brokers.running()):
            self._shell_timer = self._reactor.call_later(_LOSS_GRACE, kill_job_shells)
        if self._has_lost_rank and 0 not in self._queries:
            self._probe(_PUBLISH)

    def _probe(self, topic: str, _: object = None) -> None:
        """Publish events until rank 0 has exited.

        A real broker notices a dead child only when it sends to it. Without heartbeats, it would wait for the child
        to shut down until we kill it.
        """
        from pytest_flux.client.releases import OTHER_NAMES
        from pytest_flux.launcher.query import BrokerQuery

        # Alternate between the names that the method has in different releases.
        again = partial(self._probe, OTHER_NAMES.get(topic, _PUBLISH))
        requests = ((topic, {"topic": "flux-start.probe", "flags": 0}),)
        path = f"{self._rundir}/local-0"
        self._queries[0] = BrokerQuery(self._reactor, path, requests, again, interval=_PROBE_INTERVAL)

    def _kill_jobs(self) -> None:
        kill_jobs(self._rundir)
        self._job_timer = self._reactor.call_later(_JOB_INTERVAL, self._kill_jobs)

    def _wait(self, delay: float = 0) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if not self.is_patient:
            self._timer = self._reactor.call_later(delay + self._timeout, self._time_out)

    def _time_out(self) -> None:
        if self._program_query is None and self._brokers.pid(0) >= 0:
            self._kill_initial_program()
        else:
            self._kill_all()

    def _kill_initial_program(self) -> None:
        """Rank 0 shuts down, and writes the dump, only after this program has ended. It may have survived SIGHUP."""
        from pytest_flux.launcher.query import BrokerQuery

        path = f"{self._rundir}/local-0"
        if os.path.exists(owner_uri(path)):
            path = owner_uri(path)
        requests = (("rexec.kill", {"pid": -1, "label": "rc2", "signum": int(signal.SIGKILL)}),)
        self._program_query = BrokerQuery(self._reactor, path, requests, self._take_kill_answer, interval=0)
        self._timer = self._reactor.call_later(_ANSWER_LIMIT, self._kill_all)

    def _take_kill_answer(self, answers: list[dict[str, Any]]) -> None:
        if answers:
            report(f"The command did not exit in time after {signal.Signals(self.signum).name}: killed it")
            self._wait()
        else:
            self._kill_all()

    def _kill_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        name, ranks = signal.Signals(self.signum).name, _encode(self._brokers.running())
        report(f"No broker exited in time after {name}: killed rank {ranks}")
        self._brokers.kill()


class ExitReaper:
    """The exit timer: calls ``expired`` if brokers are still running ``timeout`` seconds after another one ended.

    In mode ``any``, the end of any broker starts the timer; in mode ``leader``, only that of rank 0.
    """

    def __init__(self, reactor: Reactor, size: int, mode: str, timeout: float, expired: Callable[[], None]) -> None:
        self._reactor = reactor
        self._size = size
        self._mode = mode
        self._timeout = timeout
        self._expired = expired
        self._timer: Timer | None = None
        self._leaving = False

    def update(self, running: Collection[int]) -> None:
        """Start or stop the timer, given the ranks that are running. Call this only when a broker has ended.

        As in flux-start, restarting a rank does not stop the timer, and the timer expires only once. There is one
        exception, in mode ``leader``: if another broker ends while a restarted rank 0 is running, the timer stops,
        and the next end of rank 0 starts it again.
        """
        some_gone = len(running) < self._size if self._mode == "any" else 0 not in running
        leaving = some_gone and bool(running)
        if leaving and not self._leaving and math.isfinite(self._timeout):
            self._timer = self._reactor.call_later(self._timeout, self._expired)
        elif not leaving:
            self.cancel()
        self._leaving = leaving

    def cancel(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


def _goodbyes() -> tuple[Message, ...]:
    """The messages that end a broker's wait for its parent. Each release ignores the one that it does not know."""
    event = encode_json({"event": "goodbye"})
    return (
        Message(REQUEST, "state-machine.post", event, flags=FLAG_NORESPONSE, aux1=NODEID_ANY, routes=[]),
        # Older brokers do not have that method, but accept the parent's response from a client.
        Message(RESPONSE, "overlay.goodbye", routes=[]),
    )


def _encode(ranks: Collection[int]) -> str:
    return encode_idset(ranks)
