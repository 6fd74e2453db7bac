"""The loops of the thread that causes faults, run in the test's own thread against a scripted instance."""

from __future__ import annotations

import os
import select
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux.instance.fault_injection import watcher as module
from tests.instance.fault_injection.fakes import Instance


@pytest.fixture
def plan():
    plan = mock.Mock(due=None, wants_events=False, affects_clients=False, is_over=False, journals=[])
    plan.act.return_value = False
    return plan


@pytest.fixture
def watcher(plan):
    with mock.patch.object(module.threading, "Thread"):
        watcher = module.Watcher(mock.Mock(uri=Instance.uri), plan, mock.MagicMock(), mock.Mock(), has_clock=True)
    yield watcher
    watcher.close()
    watcher._thread.join.assert_called_once()


def run_rounds(watcher, *answers, on_wait=None):
    """Answer one ``clock.hold`` after another; None is no answer. Return the requests."""
    client, holds = watcher._flux.client, []
    for number, answer in enumerate(answers):
        holds.append(getattr(client, f"hold{number}"))
        holds[-1].configure_mock(**{"is_ready.return_value": answer is not None, "get.return_value": answer})
    client.rpc.side_effect = [*holds, ConnectionError]
    watcher._wait_and_read = mock.Mock(side_effect=on_wait or AssertionError)
    watcher._run_until_closed()
    watcher._fail.assert_not_called()
    return [call.args[1] for call in client.rpc.call_args_list]


AT_5 = {"now": 5.0, "job_events": 3}


def test_a_hold_is_only_canceled_after_the_next_one_was_sent(watcher, plan):
    plan.due = 5.0
    assert run_rounds(watcher, AT_5, AT_5) == [{"time": 5.0, "passive": True, "until_submission": False}] * 3
    names = [call[0] for call in watcher._flux.client.method_calls if not call[0].endswith(("is_ready", "get"))]
    assert names == ["rpc", "flush", "rpc", "hold0.cancel", "hold0.abandon", "flush", "rpc"]
    watcher._flux.lifecycle.close_connection.assert_called_once()


@pytest.mark.parametrize("wants_events", [False, True])
def test_time_stays_stopped_for_the_consequences_of_a_fault(watcher, plan, wants_events):
    plan.wants_events, plan.act.side_effect = wants_events, [True, False]
    handled, at_once = {"after": 5.0, "job_events": 3}, {"time": 0.0, "passive": False, "until_submission": False}
    expected = [{"after": 0.0}, handled | at_once, handled] if wants_events else [{}] * 3
    assert (run_rounds(watcher, AT_5, AT_5), plan.check_conditions.call_count) == (expected, 1)


@pytest.mark.parametrize("wants_events", [False, True])
def test_an_urgent_event_stops_time_once(watcher, plan, wants_events):
    def update(*_):
        watcher._updates += 1

    plan.wants_events, plan.journals = wants_events, [SimpleNamespace(has_real_events=True)]
    requests = run_rounds(watcher, None, None, on_wait=update)
    assert [request.get("time") for request in requests] == ([None, 0, 0] if wants_events else [None] * 3)
    assert watcher._applied == watcher._updates - 1 == (not wants_events)


@pytest.mark.parametrize(
    ("events", "is_followed", "is_urgent"),
    [
        ((0, 0), False, False),
        ((1, 0), False, True),
        ((1, 0), True, False),
        ((1, 1), True, True),
        (None, False, False),
    ],
)
def test_events_of_mock_jobs_are_not_urgent_under_follow(watcher, plan, monkeypatch, events, is_followed, is_urgent):
    plan.journals = [SimpleNamespace(has_events=events[0], has_real_events=events[1])] if events else []
    monkeypatch.setattr(module, "is_followed", lambda _: is_followed)
    assert bool(watcher._has_urgent_events()) == is_urgent


def test_the_thread_ends_with_the_plan(watcher, plan):
    plan.is_over = True
    assert len(run_rounds(watcher, AT_5, AT_5)) == 1
    # Nobody is left to apply the update, so this must not wait.
    watcher.update()


@pytest.mark.parametrize(
    ("due", "wants_events", "timeout"),
    [(None, False, 3600), (None, True, 0.1), (107, False, 7), (107, True, 0.1), (99, False, 0)],
)
def test_how_long_it_sleeps_in_real_time(watcher, plan, monkeypatch, due, wants_events, timeout):
    monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: 100))
    plan.due, plan.wants_events = due, wants_events
    watcher._has_clock, watcher._updates, watcher._wait_and_read = False, 2, mock.Mock(side_effect=ConnectionError)
    watcher._run_until_closed()
    watcher._wait_and_read.assert_called_once_with(timeout)
    assert (plan.act.call_args.args, watcher._applied) == ((100,), 2)


@pytest.mark.parametrize(("is_closing", "has_exited"), [(False, False), (True, False), (False, True)])
def test_errors_of_the_plan_fail_the_test_while_the_instance_runs(watcher, plan, is_closing, has_exited):
    def act(_):
        watcher._is_closing = is_closing
        raise KeyError

    plan.act.side_effect = act
    watcher._flux.rpc.side_effect = ConnectionError if has_exited else None
    watcher._flux.client.rpc.side_effect = [mock.Mock(**{"get.return_value": AT_5}), ConnectionError]
    watcher._run_until_closed()
    assert watcher._fail.called == (not is_closing and not has_exited)


def test_other_errors_fail_the_test_too(watcher):
    watcher._flux.client.rpc.side_effect = error = KeyError()
    watcher._progress = mock.MagicMock()
    watcher._run_until_closed()
    watcher._fail.assert_called_once_with(error)
    watcher._progress.notify_all.assert_called_once()


def is_readable(descriptor):
    return bool(select.select([descriptor], [], [], 0)[0])


def test_an_update_wakes_the_thread_and_waits_for_it(watcher):
    watcher._progress = mock.MagicMock()
    watcher.update()
    [is_applied] = watcher._progress.wait_for.call_args.args
    assert (is_readable(watcher._wakeup[0]), is_applied()) == (True, False)
    watcher._wait_and_read(0)
    watcher._confirm_updates(1)
    assert (is_readable(watcher._wakeup[0]), is_applied(), watcher._progress.notify_all.called) == (False, True, True)


def test_a_condition_may_change_the_plan(watcher, monkeypatch):
    monkeypatch.setattr(module, "threading", SimpleNamespace(current_thread=lambda: watcher._thread))
    watcher._progress = mock.MagicMock()
    watcher.update()
    assert not watcher._progress.wait_for.called


@pytest.mark.parametrize("ready", [0, 1])
def test_only_the_connection_with_input_is_read(watcher, plan, ready):
    pipes = os.pipe(), os.pipe()
    client, *plan.journals = (mock.Mock(**{"fileno.return_value": pipe[0]}) for pipe in pipes)
    os.write(pipes[ready][1], b"x")
    watcher._wait_and_read(0, client)
    for descriptor in (*pipes[0], *pipes[1]):
        os.close(descriptor)
    assert (client.dispatch.called, plan.journals[0].read.called) == (ready == 0, ready == 1)
