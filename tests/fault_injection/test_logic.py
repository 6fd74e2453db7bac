"""The journal, the plan and the catalog of faults, without a broker."""

from __future__ import annotations

import errno
from types import SimpleNamespace
from unittest import mock

import hypothesis
import pytest

import pytest_flux
from pytest_flux.fault_injection import strategies
from pytest_flux.fault_injection.catalog import Catalog
from pytest_flux.fault_injection.injector import Faults
from pytest_flux.fault_injection.journal import FIRST_ID, Journal
from pytest_flux.fault_injection.plan import Plan
from pytest_flux.fault_injection.watcher import Watcher
from pytest_flux.faults import bad_day, drain, kill, lose, slow
from pytest_flux.protocol.job_state import RUN
from pytest_flux.simtime.clock import ClockError

RUNNING = ["submit", "validate", "depend", "priority", "alloc", "start"]
FATAL = "exception", {"severity": 0}


class Instance:
    """An instance without a clock, whose requests are recorded."""

    uri, is_running = "local:///missing", False

    def __init__(self):
        self.rpc = mock.Mock()

    @property
    def clock(self):
        raise ClockError


def journal_of(*jobs):
    """A journal, and its connection, after jobs with these events. An event is a name, or a name and a context."""
    answers = [
        {
            "id": FIRST_ID + index,
            "events": [
                dict(zip(("name", "context"), (event, {}) if isinstance(event, str) else event, strict=True))
                for event in events
            ],
        }
        for index, events in enumerate(jobs)
    ]
    client = mock.Mock()
    client.rpc.return_value.get.side_effect = [{}, *answers, {"id": -1}, *[{}] * 9]
    client.rpc.return_value.is_ready.return_value = False
    return Journal(client, count_purged=False), client


def test_rejected_submissions_have_no_number():
    journal, _ = journal_of(RUNNING, ["submit", "invalidate"], RUNNING)
    assert (journal.find(2).id, journal.find(3)) == (FIRST_ID + 2, None)


def test_success_is_that_of_flux_jobs():
    ends = [[("finish", {"status": 0})], [("finish", {"status": 9})], [FATAL, ("finish", {"status": 0})]]
    journal, _ = journal_of(*([*RUNNING, *end] for end in ends))
    assert [journal.find(number).has_succeeded for number in (1, 2, 3)] == [True, False, False]


def test_job_list_is_asked_for_the_latest_event():
    journal, client = journal_of(RUNNING, RUNNING)
    journal.wait_for_job_list(7)
    assert client.rpc.call_args.args == ("job-list.list-id", {"id": FIRST_ID + 1, "state": RUN, "attrs": []})


def test_the_plan_reads_the_journal_before_it_acts():
    plan = Plan(Instance())
    plan.journal = mock.Mock(has_events=True, has_real_events=True)
    plan.act(0)
    assert (plan.journal.catch_up.call_count, plan.journal.has_events, plan.journal.has_real_events) == (0, 0, 0)
    plan.conditions.append(bool)
    plan.act(0)
    assert plan.journal.catch_up.call_count == 1


@pytest.mark.parametrize(("events", "is_urgent"), [((0, 0), False), ((1, 0), True), ((1, 1), True), (None, False)])
def test_only_new_events_are_urgent(events, is_urgent):
    journal = events and SimpleNamespace(has_events=events[0], has_real_events=events[1])
    watcher = SimpleNamespace(_plan=SimpleNamespace(journal=journal), _uri=Instance.uri)
    assert bool(Watcher._has_urgent_events(watcher)) == is_urgent


def test_a_missed_fault_is_reported_once(notices):
    faults = Faults(Instance())
    faults._plan.add(drain(rank=0, at="1h"), 0, is_expected=True)
    faults.close()
    faults.close()
    assert notices == ['drain(rank=0, at="1h") never happened: its time never came']


@pytest.mark.parametrize(
    ("errnum", "text"), [(errno.ENOSYS, "needs embedded brokers"), (errno.EPERM, "not permitted")]
)
def test_only_a_missing_service_means_a_real_broker(errnum, text):
    flux = Instance()
    flux.rpc.side_effect = pytest_flux.FluxError(errnum)
    with pytest.raises(pytest_flux.FluxError, match=text):
        slow(by="1s").validate(flux)


def test_the_end_of_a_loss_waits_for_the_node():
    flux = Instance()
    flux.settings, flux.lifecycle = SimpleNamespace(cluster=None, conf={}), SimpleNamespace(killed={2})
    flux.brokers = [mock.Mock(is_running=rank == 0) for rank in range(3)]
    lose(rank="0-1").end(flux, [])
    assert [broker.start.call_count for broker in flux.brokers] == [0, 1, 0]
    flux.rpc.assert_called_once_with("resource.monitor-waitup", {"up": 2}, rank=0)


def test_equal_days():
    day = bad_day(drain(rank=1))
    assert [day == other for other in (bad_day(drain(rank=1)), bad_day(drain(rank=2)), repr(day))] == [1, 0, 0]


@pytest.mark.parametrize(("seconds", "first", "last"), [(3599, 1, 3599), (3600, 60, 3600), (3659, 60, 3600)])
def test_times_are_whole_minutes_from_an_hour_on(seconds, first, last):
    times = [keywords["at"] for keywords, _ in Catalog(seconds, 1, {}).variants(kill) if "at" in keywords]
    assert (min(times), max(times)) == (first, last)


def test_days_on_a_site_hit_its_nodes(tmp_path):
    (tmp_path / "site.toml").write_text('[[resource.config]]\nhosts = "n[1-3]"\ncores = "0"\n')
    for settings, ranks in ({"cluster": tmp_path / "site.toml"}, {0, 1, 2}), ({"size": 3}, {1, 2}):
        assert {keywords["rank"] for keywords, _ in Catalog(60, 1, settings).variants(lose)} == ranks


@pytest.mark.slow
def test_a_day_may_begin_with_the_last_job(monkeypatch):
    sampled = mock.Mock(wraps=strategies.st.sampled_from)
    monkeypatch.setattr(strategies.st, "sampled_from", sampled)
    hypothesis.find(
        pytest_flux.bad_days(jobs=2, faults=[kill]), lambda _: True, settings=hypothesis.settings(database=None)
    )
    assert {make().job for make in sampled.call_args.args[0][1:]} == {1, 2}
