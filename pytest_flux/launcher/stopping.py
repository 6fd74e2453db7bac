"""End an instance early: by a signal, which escalates from orderly shutdown to SIGKILL, or by the exit timer."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial

from pytest_flux.launcher.descendants import kill_job_shells, kill_jobs
from pytest_flux.launcher.stderr import report
from pytest_flux.reactor.clock import Timer
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.unpatched import os, signal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Protocol

    from pytest_flux.launcher.query import BrokerQuery
    from pytest_flux.protocol.message import Message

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


_DEFAULT_PATIENCE = 20.0
# If jobs still run _JOB_GRACE seconds after the signal, their processes are killed every _JOB_INTERVAL seconds.
_JOB_GRACE, _JOB_INTERVAL = 3.5, 0.1
# That misses processes without a job's environment, such as those of a batch script. So the shells are killed next.
_SHELL_GRACE = 4.5
# The signal that stops the instance is also sent to ranks that still run this many seconds after the end of rank 0.
_FOLLOW_GRACE = 1.0
# A real rank 0 may ignore a signal while it starts. So its state is requested every _INTERVAL seconds until it runs
# or stops, and the signal is repeated in each state of _SIGNALED. In the states of _BEFORE_START, signals have no
# effect at all.
_INTERVAL = 0.01
_BEFORE_START = ("none", "load-builtins")
_SIGNALED = ("join", "config-sync", "init", "quorum", "run")
# The interval, in seconds, between requests that keep real brokers from waiting for a dead neighbour.
_PROBE_INTERVAL = 0.1
_PUBLISH = "event.publish"


class Stopping:
    """Stops ``brokers``. Kills them if no broker exits for ``patience`` seconds (20 if that is infinite).

    ``path`` is the socket of an installed Flux's rank 0; None means embedded brokers. If jobs delay the end of
    embedded brokers, the processes of these jobs are killed. ``rundir`` identifies them. An installed Flux itself
    decides when to kill its jobs.
    """

    def __init__(self, reactor: Reactor, brokers: Brokers, patience: float, path: str | None, rundir: str) -> None:
        self._reactor = reactor
        self._brokers = brokers
        self._patience = patience if math.isfinite(patience) else _DEFAULT_PATIENCE
        self._path = path
        self._rundir = rundir
        self._timer: Timer | None = None
        self._job_timer: Timer | None = None
        self._shell_timer: Timer | None = None
        self._query: BrokerQuery | None = None
        self._is_starting = False
        self._state = ""
        self._has_lost_rank = False
        self._orphans: dict[int, BrokerQuery] = {}
        self.signum = 0
        """The signal that is stopping the instance; 0 if there was none."""

    def leader_started(self) -> None:
        """Handle the start of rank 0. Ask a real broker to report when it runs: until then, it may ignore signals."""
        if self._path is not None:
            self._is_starting = True
            self._ask("state-machine.wait", self._take_start)

    def request(self, signum: int, *, delivered: bool) -> None:
        """Stop the brokers with ``signum``. The second call kills everything.

        ``delivered`` says that the brokers have already received the signal, because a terminal sends it to the whole
        group.
        """
        if self.signum:
            ranks = _encode(self._brokers.running())
            report(f"{signal.Signals(signum).name} while stopping: killed rank {ranks}")
            self._brokers.kill()
            return
        self.signum = signum
        if not delivered:
            self._forward()
        # Resume suspended brokers and programs, because they cannot shut down while they are suspended.
        self._brokers.resume()
        self._wait()
        if self._path is None:
            # Kill jobs after a while: they may trap SIGTERM, keep forking, or hold output pipes outside of their
            # process group.
            self._job_timer = self._reactor.call_later(_JOB_GRACE, self._kill_jobs)
            self._shell_timer = self._reactor.call_later(_SHELL_GRACE, kill_job_shells)
        if self._is_starting:
            self._ask("state-machine.get", self._repeat)
        self._probe()

    def broker_ended(self, rank: int, code: int) -> None:
        """Handle the end of a broker. ``code`` is its exit code, or a negative signal number."""
        if rank == 0:
            self._is_starting = False
            self._cancel_query()
        elif code:
            self._has_lost_rank = True
        if not self.signum:
            return
        self._wait()
        self._probe()
        if rank == 0:
            # After an orderly end of rank 0, the other ranks end by themselves, so give them time. If rank 0 was
            # killed, signal the other ranks immediately.
            self._reactor.call_later(_FOLLOW_GRACE if code >= 0 else 0, self._forward)

    def close(self) -> None:
        """Cancel timers and requests."""
        for timer in (self._job_timer, self._shell_timer):
            if timer is not None:
                timer.cancel()
        for query in self._orphans.values():
            query.cancel()
        self._cancel_query()

    def _cancel_query(self) -> None:
        if self._query is not None:
            self._query.cancel()
            self._query = None

    def _forward(self) -> None:
        """Signal rank 0, which then shuts down the other ranks. If rank 0 has ended, signal the other ranks."""
        leader = self._brokers.pid(0)
        if leader >= 0:
            os.kill(leader, self.signum)
        else:
            for rank in self._brokers.signal(self.signum):
                if self._path is not None and rank not in self._orphans:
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
        self._orphans[rank] = query

    def _probe(self, _: object = None, topic: str = _PUBLISH) -> None:
        """Publish events until a real rank 0 has exited, if another rank has died.

        A real broker notices a dead child only when it sends to it. Without heartbeats, it would wait for the child
        to shut down until we kill it.
        """
        if self._path is not None and self._has_lost_rank and not self._is_starting and self._brokers.pid(0) >= 0:
            from pytest_flux.client.releases import OTHER_NAMES

            # Alternate between the names that the method has in different releases.
            again = partial(self._probe, topic=OTHER_NAMES.get(topic, _PUBLISH))
            self._ask(topic, again, {"topic": "flux-start.probe", "flags": 0}, _PROBE_INTERVAL)

    def _kill_jobs(self) -> None:
        kill_jobs(self._rundir)
        self._job_timer = self._reactor.call_later(_JOB_INTERVAL, self._kill_jobs)

    def _wait(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._reactor.call_later(self._patience, self._lose_patience)

    def _lose_patience(self) -> None:
        name, ranks = signal.Signals(self.signum).name, _encode(self._brokers.running())
        report(f"No broker exited in time after {name}: killed rank {ranks}")
        self._brokers.kill()

    def _ask(
        self,
        topic: str,
        answered: Callable[[list[dict[str, Any]]], None],
        payload: dict[str, Any] | None = None,
        interval: float = _INTERVAL,
    ) -> None:
        from pytest_flux.launcher.query import BrokerQuery

        assert self._path is not None
        self._cancel_query()
        self._query = BrokerQuery(self._reactor, self._path, ((topic, payload or {}),), answered, interval=interval)

    def _take_start(self, _: list[dict[str, Any]]) -> None:
        self._is_starting = False

    def _repeat(self, answers: list[dict[str, Any]]) -> None:
        """Repeat the signal in each state of rank 0 until it runs or stops: a starting broker may ignore signals."""
        state = answers[0].get("state") if answers else None
        if state in _SIGNALED and state != self._state:
            self._state = state
            self._forward()
        if state in _BEFORE_START or (state in _SIGNALED and state != "run"):
            self._ask("state-machine.get", self._repeat)
        else:
            self._is_starting = False
            self._probe()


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
    from pytest_flux.protocol.message import FLAG_NORESPONSE, NODEID_ANY, REQUEST, RESPONSE, Message, encode_json

    event = encode_json({"event": "goodbye"})
    return (
        Message(REQUEST, "state-machine.post", event, flags=FLAG_NORESPONSE, aux1=NODEID_ANY, routes=[]),
        # Older brokers do not have that method, but accept the parent's response from a client.
        Message(RESPONSE, "overlay.goodbye", routes=[]),
    )


def _encode(ranks: Collection[int]) -> str:
    from pytest_flux.protocol.idset import encode_idset

    return encode_idset(ranks)
