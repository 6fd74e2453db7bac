"""What a fixture of wide scope leaves in the baseline of an instance."""

from __future__ import annotations

from unittest import mock

import pytest

import pytest_flux
from pytest_flux.faults import drain
from pytest_flux.plugin.instances.sharing.baseline import Baseline
from pytest_flux.plugin.instances.sharing.state import Facts, State


def state(jobs: dict[int, int], inactive: tuple[int, ...] = ()) -> State:
    facts = Facts()
    facts.jobs = {jobid: {"id": jobid, "state": value} for jobid, value in jobs.items()}
    facts.inactive = list(inactive)
    return State(facts, {})


def test_jobs_of_an_ended_fixture_are_forgotten_although_they_go_on() -> None:
    before, after = state({1: 8}), state({1: 8, 2: 8, 3: 8})
    now = state({1: 16, 2: 16, 4: 8}, inactive=(3, 5))
    now.undo_facts(before, after, now.facts)
    assert list(now.facts.jobs) == [1, 4]
    assert now.facts.inactive == [5]


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine, cores=1) as instance:
        yield instance


def restore(baseline):
    verdict = baseline.check()
    assert not verdict.broken
    assert baseline.check().leaks == []
    return verdict.leaks


def stop_queue(flux):
    flux.rpc("job-manager.queue-start", {"start": False, "all": True})


def fill_node(flux):
    # A mock job frees its core as soon as it is cancelled.
    flux.submit_mock("10m").wait_event("start")


def cause_drain(flux):
    flux.faults.add(drain(rank=0))
    assert flux.resources["drain"]


@pytest.mark.slow
@pytest.mark.parametrize("hold_back", [stop_queue, fill_node, cause_drain])
def test_restoring_starts_no_job(flux, hold_back):
    baseline = Baseline(flux)
    hold_back(flux)
    jobs = [flux.submit(["true"]) for _ in range(10)]
    flux.client.subscribe("kvs.namespace-job-")
    assert sum("still active" in leak for leak in restore(baseline)) >= 10
    # Each job that starts gets a namespace.
    assert [event.topic for event in flux.client.events if any(str(job.id) in str(event.topic) for job in jobs)] == []


@pytest.mark.slow
def test_queues_attributes_and_drains_of_a_fixture_are_restored(flux):
    baseline = Baseline(flux)
    flux.rpc("config.load", {"queues": {"debug": {}, "batch": {}}})
    flux.rpc("job-manager.queue-enable", {"name": "batch", "all": False, "enable": False, "reason": "old"})
    flux.client.setattr("test.value", "old")
    flux.drain(0, "old")
    roll_back = baseline.adopt(mock.sentinel.request)

    for name in ("debug", "batch"):
        flux.rpc("job-manager.queue-enable", {"name": name, "all": False, "enable": False, "reason": "new"})
    flux.client.setattr("test.value", "new")
    flux.rpc("resource.drain", {"targets": "0", "reason": "new", "mode": "overwrite"})
    assert sorted(restore(baseline)) == [
        "attribute test.value=new (was old)",
        "drain of rank 0 (new, was old)",
        "queue batch disabled (new, was old)",
        "queue debug disabled",
    ]
    assert flux.getattr("test.value") == flux.resources["drain"]["0"]["reason"] == "old"

    roll_back()
    restore(baseline)
    assert flux.submit(["true"]).wait().status == "COMPLETED"


@pytest.mark.slow
def test_keys_beside_those_of_services_are_restored(flux):
    flux.kvs.put("checkpoint.old", "1")
    baseline = Baseline(flux)
    keys = ["admin.note", "checkpoint.step", "job.1234", "job.name", "resource.mine"]
    for key in (*keys, "checkpoint.old"):
        flux.kvs.put(key, "2")
    flux.submit(["true"]).wait()
    assert restore(baseline) == [*(f"KVS key {key}" for key in keys), "KVS key checkpoint.old changed"]
    assert [key for key in keys if key in flux.kvs] == []
    assert flux.kvs.get_text("checkpoint.old") == "1"


@pytest.mark.slow
def test_jobtap_plugins_are_restored(flux):
    baseline = Baseline(flux)
    flux.rpc("job-manager.jobtap", {"load": "perilog.so"})
    assert restore(baseline) == []
    assert "perilog.so" not in flux.run("flux jobtap list", check=True).stdout

    flux.rpc("job-manager.jobtap", {"load": "perilog.so"})
    baseline.adopt(mock.sentinel.request)
    assert restore(baseline) == []
    flux.rpc("job-manager.jobtap", {"remove": "perilog.so"})
    verdict = baseline.check()
    assert (verdict.broken.startswith("plugins could not be restored"), verdict.leaks) == (True, [])


def submit_waitable(flux, *options):
    return flux.job(flux.run(["flux", "submit", "--flags=waitable", *options, "true"], check=True).stdout.strip())


@pytest.mark.slow
def test_only_the_waitable_jobs_of_the_test_are_reaped(flux):
    finished, held = submit_waitable(flux), submit_waitable(flux, "--urgency=0")
    finished.wait()
    baseline = Baseline(flux)
    flux.rpc("job-manager.urgency", {"id": held.id, "urgency": 16})
    submit_waitable(flux)
    flux.wait_all()
    assert restore(baseline) == []

    submit_waitable(flux, "--urgency=0")
    [leak] = restore(baseline)
    assert "still active" in leak
    assert {job["id"] for job in flux.rpc("job-manager.list", {"max_entries": 0})["jobs"]} == {finished.id, held.id}
    assert len(flux.client.jobs.list()) == 2
