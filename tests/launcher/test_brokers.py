"""Job control for the ranks that are not in the terminal's process group."""

from __future__ import annotations

import os
import signal
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pytest_flux.launcher import brokers
from pytest_flux.launcher.brokers import Brokers, _Broker


def test_a_rank_that_has_died_while_suspended_is_not_resumed(monkeypatch: pytest.MonkeyPatch) -> None:
    # The pid of a dead rank is -1, which kill(2) reads as "all processes". So this test must never send a real
    # signal: it replaces kill(), and also uses signal 0, which has no effect.
    system = Mock(waitstatus_to_exitcode=os.waitstatus_to_exitcode)
    monkeypatch.setattr(brokers, "os", system)
    ranks = [_Broker(rank, []) for rank in range(3)]
    for broker in ranks:
        broker.pid = 2**30 + broker.rank
    session = Mock(_running=dict(enumerate(ranks)), _spec=SimpleNamespace(exit_mode="any"), _exit_code=0)
    session._is_uncontrolled.return_value = False

    Brokers._suspend_followers(session, 0)
    assert [call.args for call in system.kill.mock_calls] == [(ranks[1].pid, 0), (ranks[2].pid, 0)]
    system.kill.reset_mock()
    Brokers._collect(session, ranks[1], signal.SIGKILL)
    Brokers._resume_followers(session, 0)
    system.kill.assert_called_once_with(ranks[2].pid, 0)
