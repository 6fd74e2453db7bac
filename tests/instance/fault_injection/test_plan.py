"""When faults begin and end, and what the test is told about them, without a broker."""

from __future__ import annotations

import errno
from datetime import UTC, datetime
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.faults import Broken, Faults, ImpossibleFault, expire, kill, preempt, slow
from pytest_flux.instance.fault_injection import injector
from pytest_flux.instance.fault_injection.known_jobs import KnownJob
from pytest_flux.instance.fault_injection.plan import Invariant, Plan
from pytest_flux.protocol.job_state import RUN
from tests.instance.fault_injection.fakes import Harmless, Instance


@pytest.fixture
def flux():
    """An instance whose manual clock stands at 0."""
    flux = mock.MagicMock(uri=Instance.uri, is_running=True)
    flux.clock.mode = "manual"
    flux.clock.now.return_value = datetime.fromtimestamp(0, UTC)
    flux.lifecycle.run.ends.suspended = set()
    return flux


def plan_of(flux, *faults, job=None):
    plan = Plan(flux)
    plan.note_use()
    plan.journal = mock.Mock(**{"find.return_value": job})
    for fault in faults:
        plan.add(fault, 0, is_expected=True)
    return plan


def happened(plan):
    return [what.rpartition(" ")[2] for _, what in plan.history]


def test_a_fault_happens_at_its_time_despite_rounding(flux):
    plan = plan_of(flux, Harmless(at=10, lasts=20))
    assert (plan.due, plan.act(9.99), plan.journal.catch_up.called) == (10, False, False)
    assert (plan.act(10 - 1e-6), plan.journal.catch_up.called, happened(plan)) == (True, True, ["begins"])
    assert (plan.due, plan.act(20), happened(plan), plan.due) == (20, True, ["begins", "ends"], None)


def test_the_plan_reads_the_journal_before_it_acts(flux):
    plan = plan_of(flux)
    plan.act(0)
    assert (plan.journal.catch_up.call_count, plan.journal.has_events, plan.journal.has_real_events) == (0, 0, 0)
    plan.conditions.append(Invariant(bool))
    plan.act(0)
    assert plan.journal.catch_up.call_count == 1


def test_a_fault_ends_only_once(flux):
    plan = plan_of(flux, Harmless(lasts=20))
    plan.end_all()
    assert (plan.act(20), happened(plan)) == (False, ["begins", "ends"])


def test_nothing_follows_an_expiry(flux):
    answers = []
    waits = {"when": lambda _: answers}
    plan = plan_of(flux, Harmless(), Harmless(at=10), expire(**waits), Harmless(**waits))
    plan.conditions.append(Invariant(bool))
    answers.append(True)
    plan.act(0)
    plan.add(Harmless(), 0, is_expected=True)
    plan.end_all()
    plan.journal.reset_mock()
    plan.catch_up()
    assert (happened(plan), plan.due, plan.wants_events, plan.journal.mock_calls) == (["begins"] * 2, None, False, [])
    expired = "the instance had expired"
    assert [entry.obstacle for entry in plan.entries] == ["", expired, "", expired, expired]


def test_a_fault_whose_condition_raises_is_dropped(flux):
    plan = plan_of(flux, Harmless(when=mock.Mock(side_effect=[False, ZeroDivisionError])))
    with pytest.raises(ZeroDivisionError):
        plan.act(0)
    assert not plan.wants_events


def test_a_fault_is_dropped_when_its_job_finishes(flux):
    job = KnownJob(7)
    plan = plan_of(flux, kill(job=1), job=job)
    plan.act(0)
    assert (plan.wants_events, happened(plan)) == (True, [])
    job.state = RUN << 1
    plan.act(0)
    assert (plan.wants_events, plan.entries[0].obstacle) == (False, "the job had already finished")


@pytest.mark.parametrize(("fault", "is_fatal"), [(preempt(job=1), True), (kill(job=1, signal="USR1"), False)])
def test_a_job_that_survives_a_fatal_fault_is_reported(flux, fault, is_fatal):
    job = KnownJob(7, state=RUN, t_start=0.0)
    [entry] = plan_of(flux, fault, job=job).entries
    assert (job.is_doomed, entry.why_missed()) == (is_fatal, "")
    job.has_succeeded = True
    assert entry.why_missed().endswith("had no effect: the job succeeded first") == is_fatal


def test_only_some_faults_affect_clients(flux):
    plan = plan_of(flux, Harmless(), slow(at=10))
    assert not plan.affects_clients
    plan.act(10)
    assert plan.affects_clients
    plan.end_all()


@pytest.mark.parametrize(
    ("mode", "active", "is_expected", "new_jobs", "is_spent"),
    [
        ("auto", 0, True, 0, True),
        ("auto", 0, True, 1, False),
        ("auto", 0, False, 0, False),
        ("auto", 1, True, 0, False),
        ("manual", 0, True, 0, False),
    ],
)
def test_a_fault_that_passes_while_the_instance_is_idle_is_marked(
    flux, mode, active, is_expected, new_jobs, is_spent
):
    flux.clock.mode, flux.rpc.return_value = mode, {"active_jobs": active, "max_jobid": 5}
    plan = plan_of(flux)
    plan.add(Harmless(lasts=10), 0, is_expected=is_expected)
    flux.rpc.return_value["max_jobid"] += new_jobs
    plan.act(10)
    assert plan.entries[0].was_skipped == is_spent


def test_a_fault_that_was_ended_by_hand_is_not_spent(flux):
    flux.clock.mode, flux.rpc.return_value = "auto", {"active_jobs": 0, "max_jobid": 5}
    plan = plan_of(flux, Harmless(lasts=10))
    plan.end_all()
    plan.act(10)
    assert not plan.entries[0].was_skipped


@pytest.fixture
def parts(monkeypatch):
    """Replace what the injector uses to reach the instance."""
    parts = mock.Mock()
    for name in ("Watcher", "Journal", "connect"):
        monkeypatch.setattr(injector, name, getattr(parts, name))
    monkeypatch.setattr(injector.waiting, "before_request", parts.before_request)
    return parts


def called(parts):
    return [call[0] for call in parts.mock_calls]


def test_arguments_of_the_wrong_type(flux):
    with pytest.raises(TypeError, match=r"^faults\.add\(\): expected a fault .* got 'drain'"):
        Faults(flux).add("drain")
    with pytest.raises(TypeError, match=r"^faults\.always\(\): expected a function .* got True"):
        Faults(flux).always(True)


def test_the_thread_starts_with_the_first_fault_that_must_wait(flux, parts):
    faults = Faults(flux)
    faults.add(Harmless(lasts=None))
    faults.add(expire(at=10))
    faults.add(Harmless())
    assert called(parts) == [
        *["before_request"] * 2,
        "Watcher",
        "Watcher().update",
        "before_request",
        "Watcher().update",
    ]


@pytest.mark.parametrize(
    "edit", [lambda faults: faults.always(bool), lambda faults: faults.add(Harmless(when=lambda _: False))]
)
def test_conditions_follow_the_jobs_until_the_end(flux, parts, notices, edit):
    faults = Faults(flux)
    edit(faults)
    assert (parts.Journal.call_count, parts.Watcher.call_count) == (1, 1)
    parts.reset_mock()
    faults.close()
    assert called(parts) == ["Watcher().close", "Journal().read", "Journal().close"]


def test_conditions_work_without_a_job_manager(flux, parts):
    parts.Journal.side_effect = FluxError(errno.ENOSYS)
    Faults(flux).always(bool)
    assert (parts.connect().close.called, parts.Watcher.called) == (True, True)


def test_jobs_are_checked_and_brought_up_to_date_before_a_fault_is_planned(flux, parts):
    faults = Faults(flux)
    faults.add(kill(job=1, at=10))
    assert [name for name in called(parts) if "Journal()" in name] == ["Journal().validate", "Journal().catch_up"]
    parts.Journal().validate.side_effect = ValueError("purged")
    with pytest.raises(ImpossibleFault, match=r"^kill\(job=2, signal=9\): purged"):
        faults.add(kill(job=2))


def test_a_check_first_waits_for_the_instance(flux, parts):
    faults = Faults(flux)
    faults.check()
    assert flux.rpc.mock_calls == []
    faults.always(lambda _: flux.rpc.call_args.args[0] != "clock.next")
    parts.reset_mock()
    with pytest.raises(Broken):
        faults.check()
    assert called(parts) == ["before_request"]


def test_without_a_clock_a_check_waits_for_job_list(flux, parts, monkeypatch):
    monkeypatch.setattr(injector, "has_clock", lambda _: False)
    faults = Faults(flux)
    faults.always(lambda _: parts.Journal().wait_for_job_list.called)
    faults.check()
    assert parts.Journal().wait_for_job_list.call_count == 1


@pytest.mark.parametrize(
    "state", [{"is_running": False}, {"lifecycle.run.ends.suspended": {0}}, {"rpc.side_effect": OSError}]
)
def test_conditions_are_not_called_without_rank_0(flux, parts, state):
    faults, condition = Faults(flux), mock.Mock()
    faults.always(condition)
    flux.configure_mock(**state)
    faults.check()
    assert not condition.called


def test_the_first_error_of_the_thread_is_raised_once(flux, monkeypatch):
    faults, first, interrupted = Faults(flux), KeyError(), []
    monkeypatch.setattr(injector, "interrupt", interrupted.append)
    faults._record_error(first)
    faults._record_error(ValueError())
    with pytest.raises(KeyError):
        faults.check()
    faults.check()
    assert interrupted == [first]


def test_an_error_that_the_test_has_caught_is_not_raised_again(flux):
    def caught():
        try:
            raise KeyError
        except KeyError as error:
            return error

    faults = Faults(flux)
    faults._record_error(caught())
    faults.check(caught_in=caught.__code__)
    faults._record_error(caught())
    with pytest.raises(KeyError):
        faults.check(caught_in=happened.__code__)


def test_an_error_during_the_wait_of_a_check_comes_first(flux, parts):
    faults = Faults(flux)
    faults.always(lambda _: False)
    flux.rpc.side_effect = lambda topic, *_, **__: topic == "clock.next" and faults._record_error(KeyError())
    with pytest.raises(KeyError):
        faults.check()


def test_missed_faults_and_errors_are_reported_once(flux, parts, notices):
    faults = Faults(flux)
    faults.add(Harmless(at="1h"))
    faults.add(Harmless(at="2h"), optional=True)
    faults._record_error(KeyError())
    faults.close()
    faults.close()
    assert notices == [
        'Harmless(at="1h") never happened: its time never came',
        "a fault or condition raised KeyError()",
    ]
