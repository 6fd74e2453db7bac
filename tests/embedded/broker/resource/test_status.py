"""Requests about the state of resources that tools and tests of flux-core make besides ``resource.status``."""

from __future__ import annotations

import errno
import json
from typing import Any

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.client.jobspec import from_command, set_duration
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.resource_set import ResourceSet
from tests.starter import Starter

DEADLINE = 60.0

instance = flux_instance(size=2, broker="embedded", scope="module")
flux_moved = flux_instance(broker="embedded", clock="manual", scope="module", name="flux_moved")


def _refusal(instance: FluxInstance, topic: str, payload: dict[str, Any] | None = None) -> tuple[int, str | None]:
    with pytest.raises(FluxError) as caught:
        instance.rpc(topic, payload)
    return caught.value.errnum, caught.value.text


def _mock(**test: Any) -> dict[str, Any]:
    return _mock_of(test)


def _mock_of(test: object) -> dict[str, Any]:
    spec = from_command(["true"])
    spec["attributes"]["system"]["exec"] = {"test": test}
    return spec


@pytest.mark.slow
def test_allocated_resources(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(_mock(override=1))
    jobs.wait_event(job_id, "alloc", timeout=DEADLINE)
    status = {name: ResourceSet.decode(value) for name, value in instance.rpc("sched.resource-status").items()}
    held = ResourceSet.decode(instance.rpc("job-manager.resource-status")["allocated"])
    assert status["all"].ranks == "0-1"
    assert (held.count("core"), len(status["down"])) == (1, 0)
    assert status["allocated"] == held
    instance.rpc("resource.drain", {"targets": "1", "reason": "x"})
    assert ResourceSet.decode(instance.rpc("sched.resource-status")["down"]).ranks == "1"
    instance.rpc("resource.undrain", {"targets": "1"})
    jobs.cancel(job_id)
    jobs.result(job_id, timeout=DEADLINE)
    assert not ResourceSet.decode(instance.rpc("job-manager.resource-status")["allocated"])


def test_a_job_in_override_mode(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(_mock(override=1))

    def override(event: str, **more: int) -> None:
        instance.rpc("job-exec.override", {"jobid": job_id, "event": event, **more})

    jobs.wait_event(job_id, "alloc", timeout=DEADLINE)
    instance.rpc("job-info.lookup", {"id": job_id, "keys": ["R"], "flags": 0})
    override("start")
    jobs.wait_event(job_id, "start", timeout=DEADLINE)
    for event, text in (("start", "Job already running"), ("x", "Invalid event")):
        assert _refusal(instance, "job-exec.override", {"jobid": job_id, "event": event}) == (errno.EINVAL, text)
    override("finish", status=3 << 8)
    assert jobs.result(job_id, timeout=DEADLINE).exit_code == 3
    assert _refusal(instance, "job-exec.override", {"jobid": job_id, "event": "start"})[1] == "Job not found"


def test_override_is_for_jobs_that_ask_for_it(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(_mock(run_duration="100s"))
    jobs.wait_event(job_id, "start", timeout=DEADLINE)
    refused = _refusal(instance, "job-exec.override", {"jobid": job_id, "event": "finish"})
    assert refused == (errno.EINVAL, "Job not in exec override mode")
    jobs.cancel(job_id)
    jobs.result(job_id, timeout=DEADLINE)


def test_waiting_for_ranks(flux_instance_factory: Starter) -> None:
    instance = flux_instance_factory(size=2, broker="embedded")
    instance.rpc("resource.monitor-waitup", {"up": 2})
    text = "up value is out of range"
    for up in (-1, 3):
        assert _refusal(instance, "resource.monitor-waitup", {"up": up}) == (errno.EPROTO, text)
    waiting = instance.client.rpc("resource.monitor-waitup", {"up": 1})
    instance.brokers[1].kill()
    assert waiting.get(DEADLINE) == {}


def test_there_is_no_hwloc(instance: FluxInstance) -> None:
    refused = (errno.ENOSYS, "embedded brokers have no hwloc topology: install flux-core")
    assert _refusal(instance, "resource.topo-get") == refused


def test_resources_belong_to_the_scheduler_before_there_are_jobs(flux_instance_factory: Starter) -> None:
    running = flux_instance_factory(size=1, broker="embedded")
    assert _refusal(running, "resource.acquire")[0] == errno.EBUSY


def test_a_muted_scheduler_ignores_changes(flux_instance_factory: Starter) -> None:
    running = flux_instance_factory(size=1, broker="embedded")
    running.client.jobs.run(["true"], timeout=DEADLINE)
    running.rpc("resource.acquire-mute")
    running.rpc("resource.drain", {"targets": "0", "reason": "x"})
    jobs = running.client.jobs
    assert jobs.result(jobs.submit(from_command(["true"])), timeout=DEADLINE).exit_code == 0


def test_other_ranks_refuse_what_addresses_them(instance: FluxInstance) -> None:
    for method, errnum, text in (
        ("drain", errno.ENOSYS, "Unknown service method 'resource.drain'"),
        ("status", errno.EPROTO, "this RPC only works on rank 0"),
        ("expiration-update", errno.ENOSYS, "resource.expiration-update is only available on rank 0"),
    ):
        with pytest.raises(FluxError) as caught:
            instance.rpc(f"resource.{method}", {}, rank=1)
        assert (caught.value.errnum, caught.value.text) == (errnum, text)
    # What asks the nearest one reaches rank 0.
    assert instance.run(["flux", "exec", "-r1", "flux", "resource", "list", "-no", "{nnodes}"]).stdout


def test_a_rank_that_is_said_to_be_offline(flux_instance_factory: Starter) -> None:
    instance = flux_instance_factory(size=2, broker="embedded")
    instance.rpc("resource.monitor-force-down", {"ranks": "1"})
    assert instance.rpc("resource.status")["offline"] == "1"
    assert ResourceSet.decode(instance.rpc("resource.sched-status")["all"]).ranks == "0"


def test_an_exception_decides_the_status(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(_mock(run_duration="100s"))
    jobs.wait_event(job_id, "start", timeout=DEADLINE)
    instance.rpc("job-manager.raise", {"id": job_id, "type": "x", "severity": 0, "wait_status": 11})
    assert jobs.wait_event(job_id, "finish", timeout=DEADLINE)["context"]["status"] == 139 << 8


@pytest.mark.parametrize(
    ("test", "note"),
    [
        ({"mock_exception": "init"}, "mock initialization exception generated"),
        ({"run_duration": 0.1}, "failed to initialize testconf: Expected string, got real"),
        ({"override": "1"}, "failed to initialize testconf: Expected integer, got string"),
        ({"reattach_finish": None}, "failed to initialize testconf: Expected integer, got null"),
        ({"wait_status": "x"}, "failed to initialize testconf: Expected integer, got string"),
        ({"wait_status": 0.5}, "failed to initialize testconf: Expected integer, got real"),
        ({"wait_status": True}, "failed to initialize testconf: Expected integer, got true"),
        ({"mock_exception": 3}, "failed to initialize testconf: Expected string, got integer"),
        (5, "failed to initialize testconf: Expected object, got integer"),
        (None, "failed to initialize testconf: Expected object, got null"),
    ],
)
def test_a_job_that_cannot_begin_does_not_finish(instance: FluxInstance, test: object, note: str) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(_mock_of(test))
    assert jobs.wait_event(job_id, "exception", timeout=DEADLINE)["context"]["note"] == note
    jobs.wait_event(job_id, "clean", timeout=DEADLINE)
    with pytest.raises(LookupError):
        jobs.wait_event(job_id, "finish", timeout=DEADLINE)


@pytest.mark.parametrize("test", [{}, {"run_duration": "x"}, {"run_duration": "inf"}, {"odd": 1}])
def test_a_job_without_an_end_of_its_own_runs_until_its_limit(flux_moved: FluxInstance, test: dict[str, Any]) -> None:
    spec = _mock(**test)
    set_duration(spec, 3600)
    job_id = flux_moved.client.jobs.submit(spec)
    flux_moved.clock.advance("1h")
    info = flux_moved.job(job_id).info()
    assert (info["exception_type"], info["t_inactive"] - info["t_run"]) == ("timeout", 3600)


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [True, False], ids=["used", "unused"])
def test_a_killed_broker_can_rejoin_and_run_jobs(is_used: bool) -> None:
    """This differs from flux-core, where rank 0 rejects a restarted broker."""
    with pytest_flux.start(size=3, broker="embedded") as three:
        if is_used:
            assert three.submit(["true"], nodes=3, num_tasks=3).result().success
        three.brokers[2].kill()
        three.wait_status("degraded")
        three.brokers[2].start()
        three.rpc("resource.monitor-waitup", {"up": 3})
        assert three.submit(["true"], nodes=3, num_tasks=3).result().success


@pytest.mark.slow
def test_resource_events_are_timestamped_when_they_happen_not_when_they_are_read() -> None:
    """The timestamps must also increase strictly, because clients ask for the events after a given time."""
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        begin = instance.clock.now()
        instance.clock.advance("5h")
        log = instance.run("flux resource eventlog --format=json").stdout.splitlines()
    times = [json.loads(line)["timestamp"] for line in log]
    assert times == sorted(set(times))
    assert begin.timestamp() <= times[0] <= times[-1] < begin.timestamp() + 0.001


def test_fake_nodes_count_as_ranks(flux_instance_factory: Starter) -> None:
    instance = flux_instance_factory(broker="embedded", conf={"fake-resources": {"nnodes": 4}})
    instance.rpc("resource.monitor-waitup", {"up": 4})
    journal = instance.client.rpc("resource.journal", {}, streaming=True)
    restart = journal.get()["events"][0]["context"]
    journal.cancel("resource.journal-cancel")
    assert (restart["ranks"], restart["online"]) == ("0-3", "0-3")


@pytest.mark.slow
def test_excluding_a_drained_rank_logs_an_undrain(engine: str) -> None:
    with pytest_flux.start(2, broker=engine, scheduler="simple") as instance:
        instance.rpc("resource.drain", {"targets": "1", "reason": "broken"})
        instance.rpc("config.load", {"resource": {"exclude": "1"}})
        script = "flux module remove sched-simple && flux module reload resource && flux module load sched-simple"
        instance.run(script, check=True)
        events = decode_eventlog(instance.kvs.get_text("resource.eventlog"))
        assert [event["context"]["idset"] for event in events if event["name"] == "undrain"] == ["1"]
