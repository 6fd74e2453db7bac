"""A bystander that has the id of one of our processes gets no signal.

Only root can make the system reuse an id, so these tests put the id of a real process into our records instead.
"""

import json
import os
import signal
from contextlib import contextmanager
from unittest import mock

import pytest

from pytest_flux.embedded.broker.clock import sleepers
from pytest_flux.environment.ownership import process
from pytest_flux.instance import program_tree, rundir_owner
from pytest_flux.instance.errors import ProgramStalled
from pytest_flux.launcher import lifeline
from pytest_flux.plugin.instances.sharing.registry import Record
from pytest_flux.system import process_table
from tests.environment.ownership.processes import start

__all__ = ["start"]

pytestmark = pytest.mark.parametrize("is_ours", [True, False], ids=["ours", "bystander"])


def test_a_signal_needs_a_known_start_time(start, monkeypatch, is_ours):
    program = start()
    with monkeypatch.context() as patch:
        if not is_ours:
            # As in a container without /proc.
            patch.setattr(process, "identify", lambda pid: process.Process(pid, None))
        process.identify(program.pid).send_signal(signal.SIGKILL)
    assert program.is_alive() != is_ours


def test_a_stall_of_run_kills_only_a_program_that_is_not_reaped(start, monkeypatch, is_ours):
    program = start()

    @contextmanager
    def stall_at_the_last_moment(give_up):
        yield
        give_up(TimeoutError())

    child = mock.MagicMock(pid=program.pid, returncode=None if is_ours else 0)
    child.__enter__.return_value, child.communicate.return_value = child, ("", "")
    monkeypatch.setattr(program_tree, "subprocess", mock.Mock(Popen=lambda _: child))
    monkeypatch.setattr(program_tree, "StallWatch", lambda *_: mock.Mock(in_background=stall_at_the_last_moment))
    with pytest.raises(ProgramStalled):
        program_tree.run_unless_stalled(["tool"], {"timeout": None}, "", 1)
    assert program.is_alive() != is_ours


def test_a_kept_front_is_signaled_only_if_its_start_time_matches(start, tmp_path, is_ours):
    program = start()
    owner = rundir_owner.identify(program.pid)
    recorded = owner if is_ours else owner._replace(created=1.0, ticks="1")
    (tmp_path / "key.json").write_text(json.dumps({**recorded._asdict(), "rundir": "", "log": "", "shape": ""}))
    Record(str(tmp_path / "key")).begin_stop()
    assert program.is_alive() != is_ours


def test_a_broker_resumes_its_new_parent_only_if_that_is_the_front(start, monkeypatch, is_ours):
    front = start()
    parent = front if is_ours else start()
    os.kill(parent.pid, signal.SIGSTOP)
    os.waitpid(parent.pid, os.WUNTRACED)
    monkeypatch.setattr(lifeline, "os", mock.Mock(kill=os.kill, getppid=lambda: front.pid))
    line = lifeline.Lifeline(-1, mock.Mock())
    lifeline.os.getppid = lambda: parent.pid
    line.wake_parent(signal.SIGCONT)
    assert process_table.is_suspended(parent.pid) != is_ours


def test_an_alarm_rings_only_if_the_start_time_matches(start, monkeypatch, is_ours):
    program, reactor = start(), mock.Mock()
    alarms = sleepers.Sleepers(reactor, mock.Mock(), mock.Mock(), mock.Mock())
    with monkeypatch.context() as patch:
        if not is_ours:
            patch.setattr(sleepers, "start_time", lambda _: 1.0)
        alarms.set_alarm(program.pid, 1)
    _, expire = reactor.clock.call_later.call_args.args
    expire()
    alarms.due.wake_all()
    assert program.is_alive() != is_ours
