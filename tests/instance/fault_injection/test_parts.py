"""The journal, single faults and the catalog, without a broker."""

from __future__ import annotations

import errno
import signal
from types import SimpleNamespace
from unittest import mock

import pytest

import pytest_flux
from pytest_flux import Settings
from pytest_flux.faults import bad_day, drain, expire, fill_disk, hold, kill, lose, preempt, refuse, slow, stop_queue
from pytest_flux.instance.fault_injection import strategies
from pytest_flux.instance.fault_injection.base import REASON, TooLate
from pytest_flux.instance.fault_injection.catalog import Catalog
from pytest_flux.instance.fault_injection.kinds import nodes
from pytest_flux.instance.fault_injection.known_jobs import KnownJob
from pytest_flux.instance.job_selector import FIRST_ID
from pytest_flux.protocol.eventlog import encode_event
from pytest_flux.protocol.job_state import CLEANUP, NEW, RUN, SCHED
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from tests.instance.fault_injection.fakes import RUNNING, Instance, journal_of

FATAL = "exception", {"severity": 0}


def test_rejected_submissions_have_no_number():
    journal, _ = journal_of(RUNNING, ["submit", "invalidate"], RUNNING)
    assert (journal.find(2).id, journal.find(3)) == (FIRST_ID + 2, None)


def test_success_is_that_of_flux_jobs():
    ends = [[("finish", {"status": 0})], [("finish", {"status": 9})], [FATAL, ("finish", {"status": 0})]]
    journal, _ = journal_of(*([*RUNNING, *end] for end in ends))
    assert [journal.find(number).has_succeeded for number in (1, 2, 3)] == [True, False, False]


def test_jobs_are_found_by_number_id_and_name():
    def named(**jobspec):
        return {"jobspec": jobspec, "events": RUNNING}

    other = [("submit", {"userid": SIMULATED_USERIDS[0]})]
    by_program, by_name = named(tasks=[{"command": ["/bin/x"]}]), named(attributes={"system": {"job": {"name": "x"}}})
    journal, _ = journal_of(other, {**by_program, "events": [*RUNNING, FATAL]}, by_program, by_name)
    assert [journal.find(wanted).id - FIRST_ID for wanted in (FIRST_ID, 1, "x")] == [0, 1, 2]
    journal.find("x").is_doomed = True
    assert journal.find("x").id == FIRST_ID + 3


def test_only_a_job_that_can_no_longer_appear_is_rejected():
    journal, _ = journal_of(["submit", "invalidate"], RUNNING, ["submit", "invalidate"], RUNNING, purged=2)
    for wanted in (5, "name", FIRST_ID + 1, FIRST_ID + 3, FIRST_ID + 4):
        journal.validate(wanted)
    for wanted, words in (4, "purged"), (FIRST_ID, "no job with the id"), (FIRST_ID + 2, "no job with the id"):
        with pytest.raises(ValueError, match=words):
            journal.validate(wanted)


@pytest.mark.parametrize(
    ("config", "system", "is_real"),
    [
        ({}, {}, True),
        ({}, {"exec": {}}, True),
        ({}, {"exec": {"test": {}}}, False),
        ({"exec": {"mock": 1}}, {}, False),
    ],
)
def test_events_of_mock_jobs_are_not_real(config, system, is_real):
    journal, _ = journal_of({"jobspec": {"attributes": {"system": system}}, "events": RUNNING}, config=config)
    assert (journal.has_events, journal.has_real_events) == (True, is_real)


def test_catching_up_asks_the_job_manager_and_then_reads():
    journal, client = journal_of()
    client.reset_mock()
    journal.wait_for_job_list(7)
    journal.close()
    assert [call[0] for call in client.mock_calls] == ["rpc", "rpc().get", "dispatch", "rpc().is_ready", "close"]


def test_job_list_is_asked_for_the_latest_event():
    journal, client = journal_of(RUNNING, RUNNING)
    journal.wait_for_job_list(7)
    assert client.rpc.call_args.args == ("job-list.list-id", {"id": FIRST_ID + 1, "state": RUN, "attrs": []})


@pytest.mark.parametrize(
    ("errnum", "text"), [(errno.ENOSYS, "needs embedded brokers"), (errno.EPERM, "not permitted")]
)
def test_only_a_missing_service_means_a_real_broker(errnum, text):
    flux = Instance()
    flux.settings = Settings()
    flux.rpc.side_effect = pytest_flux.FluxError(errnum)
    with pytest.raises(pytest_flux.FluxError, match=text):
        slow(by="1s").validate(flux)


def test_the_end_of_a_loss_waits_for_the_node():
    flux = Instance()
    flux.settings, flux.lifecycle = Settings(), SimpleNamespace(run=SimpleNamespace(ends=SimpleNamespace(killed={2})))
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


def test_a_day_may_begin_with_the_last_job(monkeypatch):
    first = mock.Mock(return_value=None)
    monkeypatch.setattr(strategies.st, "sampled_from", first)
    monkeypatch.setattr(strategies.st, "composite", lambda days: lambda: days(lambda _: ""))
    for jobs in 1, 2:
        strategies.random_days(list, 0, jobs, 1, [kill, hold, drain], {})
        assert {make() for make in first.call_args.args[0][1:]} == {kill(job=job) for job in range(1, jobs + 1)}


def test_the_alphabet_has_one_character_for_each_fault(monkeypatch):
    characters = mock.Mock()
    monkeypatch.setattr(strategies.st, "characters", characters)
    strategies.random_days(list, 0, 1, 1, [preempt], {})
    bounds = characters.call_args.kwargs
    assert bounds["max_codepoint"] - bounds["min_codepoint"] + 1 == strategies._LIKELY + 1


def test_the_first_jobs_get_most_faults():
    weights = {keywords["job"]: weight for keywords, weight in Catalog(0, 60, {}).variants(preempt)}
    assert list(weights) == [*range(1, 21), *range(22, 61, 2)]
    assert sum(weights[job] for job in range(1, 7)) / sum(weights.values()) == pytest.approx(0.8)
    assert weights[6] == weights[1]


def test_the_mock_runtime_of_a_day_joins_its_configuration():
    day = bad_day(mock=60, conf={"exec": {"kill-timeout": "1s"}})
    assert day.instance_settings()["conf"] == {"exec": {"kill-timeout": "1s", "mock": "1m"}}
    assert bad_day(mock=60).instance_settings()["conf"] == {"exec": {"mock": "1m"}}
    with pytest.raises(TypeError, match="expected a mapping"):
        bad_day(mock=60, conf="site.toml").instance_settings()


def test_a_day_ends_with_a_check_whose_error_shows_the_day():
    flux, day = mock.MagicMock(), bad_day(kill(job=1))
    flux.clock.follow().__exit__.return_value = False
    flux.faults.check.side_effect = ZeroDivisionError
    with pytest.raises(ZeroDivisionError) as raised, day.happen(flux, bool):
        flux.faults.always.assert_called_once_with(bool)
    assert not hasattr(raised.value, "add_note") or raised.value.__notes__ == [repr(day)]


def test_a_condition_must_be_a_function():
    with pytest.raises(TypeError, match=r"^drain\(when=True\): expected a function"):
        drain(rank=0, when=True)


def test_a_job_number_may_be_text():
    assert [kill(job=job).job for job in ("3", "٣", "a3")] == [3, "٣", "a3"]


def test_the_states_in_which_a_job_can_be_hit():
    assert [hold(job=1).can_hit(KnownJob(1, state=state)) for state in (NEW, SCHED)] == [False, True]
    for fault, state in (hold(job=1), RUN), (kill(job=1), CLEANUP):
        with pytest.raises(TooLate):
            fault.can_hit(KnownJob(1, state=state))


def test_only_some_faults_are_fatal():
    faults = kill(job=1), preempt(job=1), kill(job=1, signal="TERM"), hold(job=1), drain(job=1)
    assert [fault.is_fatal for fault in faults] == [True, True, False, False, False]


def test_faults_of_a_job_wait_for_its_event_log():
    flux = mock.Mock()
    kill(job=7).begin(flux)
    hold(job=7).begin(flux)
    assert [call.args for call in flux.client.jobs.wait_event.mock_calls] == [(7, "start"), (7, "urgency")]


def held_job(*urgencies):
    flux = mock.Mock()
    events = [{"timestamp": 1.0, "name": "urgency", "context": {"urgency": urgency}} for urgency in urgencies]
    flux.client.jobs.lookup.return_value = {"eventlog": "".join(map(encode_event, events))}
    return flux


@pytest.mark.parametrize(
    ("urgencies", "others", "is_redundant", "restored"),
    [((20, 0), [], False, [20]), ((20, 0), [8], False, [20]), ((20, 0), [7], True, []), ((20, 0, 5), [7], False, [])],
)
def test_holds_that_overlap(urgencies, others, is_redundant, restored):
    flux, others = held_job(*urgencies), [hold(job=job) for job in others]
    assert hold(job=7).is_redundant(flux, others) == is_redundant
    hold(job=7).end(flux, others)
    assert [call.args[1] for call in flux.client.jobs.urgency.mock_calls] == restored


@pytest.mark.parametrize(
    ("kind", "status", "closes"),
    [
        (stop_queue, {"start": False, "blocked": "parent"}, True),
        (stop_queue, {"start": False, "stop_reason": "Scheduler is offline"}, True),
        (stop_queue, {"start": False, "stop_reason": "mine"}, False),
        (refuse, {"enable": False, "stop_reason": "Scheduler is offline"}, False),
    ],
)
def test_a_queue_that_only_looks_stopped_is_stopped(kind, status, closes):
    flux = mock.Mock()
    flux.client.rpc.return_value.get.return_value = status
    kind().begin(flux)
    assert (flux.client.rpc.call_args.args[1].get("reason") == REASON) == closes


@pytest.mark.parametrize("fault", [refuse(), lose(job=1)], ids=repr)
def test_a_missing_service_is_noticed_in_advance(fault):
    flux = mock.Mock(**{"rpc.side_effect": pytest_flux.FluxError(errno.ENOSYS)})
    flux.client.rpc = flux.rpc
    with pytest.raises(pytest_flux.FluxError):
        fault.validate(flux)


def test_an_expiry_waits_for_all_brokers():
    flux = mock.Mock(brokers=[mock.Mock(), mock.Mock()])
    expire().begin(flux)
    assert [broker.mock_calls for broker in flux.brokers] == [
        [mock.call.kill(signal.SIGTERM), mock.call.wait()],
        [mock.call.wait()],
    ]


def test_a_loss_waits_for_the_brokers_that_it_kills():
    flux = mock.Mock(settings=Settings())
    flux.brokers = [mock.Mock(is_running=rank != 2) for rank in range(3)]
    lose(rank="1-2").begin(flux)
    assert [broker.mock_calls for broker in flux.brokers] == [[], [mock.call._lose(), mock.call.wait()], []]
    lose(rank=0).validate(flux)


def test_the_disk_is_full_until_its_last_fault_ends():
    flux = mock.Mock()
    fill_disk().end(flux, [fill_disk()])
    assert flux.mock_calls == []


def test_brokers_on_one_host_are_named_by_rank(monkeypatch):
    resources = mock.MagicMock(hosts=["a", "a"], **{"__len__.return_value": 2})
    monkeypatch.setattr(nodes.nodes, "read_status", lambda _: SimpleNamespace(resources=resources))
    assert lose(rank=1).describe_target(mock.Mock()) == "rank 1"
