"""Where the resources of an instance come from, what `flux resource eventlog` says about it, and who gets them."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from tests.parity.instances import Engine, eventually

CONF = {"fake-resources": {"nnodes": 1, "cores-per-node": 2}}
LOG = ("flux", "resource", "eventlog", "--format=json")


@pytest.fixture(scope="module")
def instance(engine: Engine) -> Iterator[pytest_flux.FluxInstance]:
    """An instance with configured resources."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name, scheduler="simple", conf=CONF) as started:
            # Not in a test: flux-core starts a process that validates jobs, which stays for a while.
            started.submit(["true"]).result()
            yield started


def methods(log: str) -> list[str]:
    """The names of the first two events, and how the resources were found."""
    events = [json.loads(line) for line in log.splitlines()]
    found = [event["context"]["method"] for event in events if event["name"] == "resource-define"]
    return [event["name"] for event in events[:2]] + found


@pytest.mark.slow
def test_known_resources_are_defined_before_brokers_come(instance: pytest_flux.FluxInstance) -> None:
    assert methods(instance.run(LOG).stdout) == ["restart", "resource-define", "kvs"]
    enclosed = instance.run(["flux", "alloc", "-N1", *LOG]).stdout
    assert methods(enclosed) == ["restart", "resource-define", "job-info"]


@pytest.mark.slow
def test_rediscovered_resources_expire_with_the_job(instance: pytest_flux.FluxInstance) -> None:
    rediscover = ("flux", "alloc", "-N1", "-t10m", "--conf=resource.rediscover=true")
    assert methods(instance.run([*rediscover, *LOG]).stdout)[-1] == "dynamic-discovery"
    resources = json.loads(instance.run([*rediscover, "flux", "kvs", "get", "resource.R"]).stdout)
    job = instance.client.jobs.list(max_entries=1)[0]
    assert resources["execution"]["expiration"] == job["expiration"]


@pytest.mark.slow
def test_a_nested_instance_numbers_its_cores_from_0(instance: pytest_flux.FluxInstance) -> None:
    """Another job occupies the parent's first core, so the nested instance is bound to a different one."""
    running = instance.submit(["sleep", "1000"])
    running.wait_event("start")
    cores = instance.run(["flux", "alloc", "-n1", "flux", "resource", "list", "-no", "{rlist}"]).stdout
    running.cancel()
    assert cores == "rank0/core0\n"


def test_no_job_passes_another_that_waits(instance: pytest_flux.FluxInstance) -> None:
    running = instance.submit(["sleep", "1000"], time_limit=1000)
    running.wait_event("start")
    wide = instance.submit(["true"], cores_per_task=2, time_limit=10)
    small = instance.submit(["true"], time_limit=1)
    small.wait_event("priority")
    wide.cancel()
    passed = small.wait_event("alloc")["timestamp"] - wide.wait_event("exception")["timestamp"]
    running.cancel()
    assert passed > 0


def test_exclusive_job_on_a_node_with_too_few_cores_runs_only_if_the_node_is_free(
    instance: pytest_flux.FluxInstance,
) -> None:
    def submit() -> pytest_flux.Job:
        # A validator of flux-core's would outlive the test.
        return instance.submit(["true"], nodes=1, exclusive=True, cores_per_task=3, flags="novalidate")

    # The jobs that earlier tests have canceled may still hold the node.
    instance.run(["flux", "queue", "idle"], check=True)
    assert submit().result().success
    running = instance.submit(["sleep", "1000"], flags="novalidate")
    running.wait_event("start")
    refused = submit().wait_event("exception")["context"]["note"]
    running.cancel()
    assert refused.endswith("unsatisfiable request: need 1 exclusive node(s), only 0 eligible")


@pytest.mark.slow
@pytest.mark.since(changes.VIRTUAL_QUEUES)
def test_a_virtual_queue_is_shown_with_its_parent(engine: Engine) -> None:
    queues = {"batch": {"policy": {"limits": {"duration": "1h"}}}, "urgent": {"parent": "batch"}}
    conf = {**CONF, "queues": queues, "pytest-flux": {"flux-version": "0.89.0"}}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name, scheduler="simple", conf=conf) as flux:
            jobs = [str(flux.submit(["true"], queue=name, time_limit=60).id) for name in ("batch", "urgent")]

            def lines(command: str, form: str) -> list[str]:
                return flux.run(["flux", *command.split(), "-no", form]).stdout.splitlines()

            assert set(lines("jobs -q batch", "{id.dec}")) == set(jobs)
            assert lines("jobs -q urgent", "{id.dec}") == jobs[1:]
            assert lines("resource list -s up", "{queue}") == ["batch"]
            assert lines("resource list -s up -q urgent", "{queue}") == ["urgent"]
            flux.run(["flux", "queue", "start", "urgent"])
            paused = "urgent batch stopped (parent) p 1h"
            form = "{queue} {parent} {scheduling} {started.ascii} {limits.timelimit!F}"
            assert lines("queue list -q urgent", form) == [paused]
            flux.run(["flux", "queue", "start", "batch"])
            assert lines("queue list -q urgent", form) == ["urgent batch started y 1h"]


def test_a_rank_lost_before_the_first_job_is_offline_and_not_eligible(engine: Engine) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name, scheduler="simple", size=3) as three:
            three.brokers[2].kill()
            three.wait_status("degraded")
            # flux-core's resource module learns of the loss a moment after the overlay.
            eventually(lambda: '"offline"' in three.run(LOG).stdout, "rank 2 is offline")
            job = three.submit(["true"], nodes=3, num_tasks=3, exclusive=True)
            note = job.wait_event("exception")["context"]["note"]
            log = [json.loads(line) for line in three.run(LOG).stdout.splitlines()]
            # Otherwise the exit of rank 2 counts for the instance.
            three.kill()
    assert note == "unsatisfiable request: need 3 exclusive node(s), only 2 eligible"
    assert (log[-1]["name"], log[-1]["context"]["idset"]) == ("offline", "2")
