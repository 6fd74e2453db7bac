"""When the exit timer runs, and which signals rank 0 gets in each of its states."""

from __future__ import annotations

import errno
import math
import signal
from collections.abc import Iterator

import psutil
import pytest

from pytest_flux.launcher import leader_signal, witness
from pytest_flux.launcher.leader_signal import LeaderSignal
from pytest_flux.launcher.stopping import ExitReaper
from pytest_flux.protocol.message import Message, encode_json
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.usock import Connection, UsockServer
from tests.launcher.sessions import DEADLINE, wait_for_witness


@pytest.fixture
def reactor() -> Iterator[Reactor]:
    reactor = Reactor()
    yield reactor
    reactor.close()


class Watched:
    """A reaper of three ranks, and how often it has expired."""

    def __init__(self, reactor: Reactor, mode: str, timeout: float = 0.0) -> None:
        self.reactor = reactor
        self.expired = 0
        self.reaper = ExitReaper(reactor, 3, mode, timeout, self._expire)

    def _expire(self) -> None:
        self.expired += 1

    def update(self, *running: int) -> None:
        self.reaper.update(running)

    def expirations(self) -> int:
        """How often it has expired when all that is due has been done."""
        self.reactor.call_later(0.001, self.reactor.stop)
        self.reactor.run()
        return self.expired


@pytest.mark.parametrize(
    ("mode", "running", "expirations"),
    [
        ("any", (0, 1, 2), 0),
        ("any", (0, 2), 1),
        ("any", (1,), 1),
        ("any", (), 0),
        ("leader", (0, 1, 2), 0),
        ("leader", (0,), 0),
        ("leader", (1, 2), 1),
        ("leader", (), 0),
    ],
)
def test_the_exit_mode_decides_when_the_exit_timer_runs(
    reactor: Reactor, mode: str, running: tuple[int, ...], expirations: int
) -> None:
    watched = Watched(reactor, mode)
    watched.update(*running)
    assert watched.expirations() == expirations


def test_end_of_the_last_broker_disarms(reactor: Reactor) -> None:
    watched = Watched(reactor, "any")
    watched.update(1)
    watched.update()
    assert watched.expirations() == 0


def test_it_is_not_armed_again_while_the_condition_holds(reactor: Reactor) -> None:
    watched = Watched(reactor, "any")
    watched.update(1, 2)
    assert watched.expirations() == 1
    watched.update(1)
    assert watched.expirations() == 1


def test_it_is_armed_again_when_the_condition_has_been_false(reactor: Reactor) -> None:
    watched = Watched(reactor, "leader")
    watched.update(1, 2)
    assert watched.expirations() == 1
    watched.update(0, 1)
    watched.update(1)
    assert watched.expirations() == 2


def test_an_infinite_timeout_never_expires(reactor: Reactor) -> None:
    watched = Watched(reactor, "any", math.inf)
    watched.update(1)
    assert watched.expirations() == 0


def test_cancel_disarms(reactor: Reactor) -> None:
    watched = Watched(reactor, "any")
    watched.update(1)
    watched.reaper.cancel()
    assert watched.expirations() == 0


@pytest.mark.parametrize(
    ("signum", "is_old", "has_signal"),
    [(0, False, False), (signal.SIGTERM, False, True), (signal.SIGKILL, False, False), (signal.SIGTERM, True, False)],
)
def test_witness_waits_for_a_signal_that_reaches_the_group_late(
    reactor: Reactor, monkeypatch: pytest.MonkeyPatch, signum: int, is_old: bool, has_signal: bool
) -> None:
    if is_old:
        monkeypatch.setattr(witness, "_RECENT", 0)
    answers = []
    watcher = witness.Witness(reactor, 0, pytest.fail)
    process = wait_for_witness(psutil.Process())
    watcher.ask(lambda answer: (answers.append(answer), reactor.stop()))
    reactor.call_soon(lambda: process.send_signal(signum))
    reactor.call_later(DEADLINE, reactor.stop)
    reactor.run()
    watcher.dismiss()
    assert answers == [has_signal]


class ScriptedLeader:
    """A rank 0 that is in the next state whenever it is asked. ``refusing`` and ``silent`` tell no state."""

    def __init__(self, reactor: Reactor, path: str, states: list[str]) -> None:
        self.reactor = reactor
        self.states = states
        self.server = UsockServer(reactor, path, self._receive, lambda _: None, lambda _: 1)

    def _receive(self, connection: Connection, message: Message) -> None:
        if message.topic != "state-machine.get":
            return
        state = self.states.pop(0)
        if state == "refusing":
            connection.send(message.response(errnum=errno.EPERM))
        elif state == "silent":
            return
        else:
            connection.send(message.response(encode_json({"state": state})))
        if not self.states:
            self.reactor.call_later(0.03, self.reactor.stop)


@pytest.mark.parametrize("has_signal", [False, True])
@pytest.mark.parametrize(
    ("states", "signals"),
    [
        (["none", "init", "init", "quorum", "run"], 3),
        (["load-builtins", "load-builtins", "run"], 1),
        (["init", "shutdown"], 1),
        (["shutdown"], 0),
    ],
)
def test_signal_is_repeated_until_a_starting_rank_0_has_taken_it(
    reactor: Reactor, private_tmpdir: str, states: list[str], signals: int, has_signal: bool
) -> None:
    assert count_signals(reactor, private_tmpdir, states, is_starting=True, has_signal=has_signal) == signals


@pytest.mark.parametrize(
    ("state", "signals"), [("run", 1), ("cleanup", 0), ("finalize", 0), ("refusing", 1), ("silent", 1)]
)
def test_rank_0_gets_a_signal_unless_it_is_known_to_stop(
    reactor: Reactor, private_tmpdir: str, monkeypatch: pytest.MonkeyPatch, state: str, signals: int
) -> None:
    if state == "silent":
        monkeypatch.setattr(leader_signal, "_ANSWER_LIMIT", 0.01)
    assert count_signals(reactor, private_tmpdir, [state], is_starting=False, has_signal=False) == signals


def count_signals(reactor: Reactor, directory: str, states: list[str], *, is_starting: bool, has_signal: bool) -> int:
    path = f"{directory}/local-0"
    leader, sent = ScriptedLeader(reactor, path, list(states)), []

    def send() -> None:
        sent.append(1)
        if states == ["silent"]:
            reactor.stop()

    delivery = LeaderSignal(reactor, path, send)
    if is_starting:
        delivery.watch_start()
    delivery.deliver(has_signal=has_signal)
    reactor.call_later(DEADLINE, reactor.stop)
    reactor.run()
    delivery.cancel()
    leader.server.close()
    return len(sent)
