"""Jobs, requests and directories whose numbers are far too large: each fails alone, or is no burden.

Slow callbacks fail a test (tests/slow_callbacks.py), so a broker that works for long is noticed, too.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.client.kvs import Kvs
from pytest_flux.protocol.errors import FluxError
from tests.embedded.broker.robust.probes import PEAK, check, memory

TIMEOUT = 60.0
HOSTS = "x[1-1048576]"


@pytest.fixture(scope="module")
def flux() -> Iterator[FluxInstance]:
    with pytest_flux.start(size=1, broker="embedded") as flux:
        yield flux
        assert memory(flux) < PEAK


def shell(**options: object) -> Callable[[dict[str, Any]], None]:
    """Options of the shell that a job has."""
    return lambda jobspec: jobspec["attributes"]["system"].update(shell={"options": options}, duration=100)


def constraints(operator: str, values: list[str]) -> Callable[[dict[str, Any]], None]:
    return lambda jobspec: jobspec["attributes"]["system"].update(constraints={operator: values})


JOBS: dict[str, tuple[Callable[[dict[str, Any]], None], str]] = {
    "signal that is no number": (shell(signal={"signum": {}, "timeleft": 60}), "signal"),
    "signal far ahead": (shell(signal={"signum": 10, "timeleft": 2**62}), ""),
    "many hosts, six times": (constraints("hostlist", [HOSTS] * 6), ""),
    "many ranks, six times": (constraints("ranks", ["0-2147483646"] * 6), ""),
    "exit timeout of an age": (shell(**{"exit-timeout": 2**62}), ""),
    "very many on few cores": (shell(**{"cpu-affinity": "map:" + "0-65535;" * 100}), "cpu-affinity"),
}


@pytest.mark.parametrize(("change", "reason"), JOBS.values(), ids=JOBS)
def test_job(flux: FluxInstance, change: Callable[[dict[str, Any]], None], reason: str) -> None:
    """A job with an extreme or invalid value is rejected, fails or runs, and the broker stays responsive."""
    jobspec = from_command(["true"], environment={"PATH": os.defpath})
    change(jobspec)
    jobs = flux.client.jobs
    try:
        jobid = jobs.submit(jobspec)
    except FluxError as error:
        notes = error.text or ""
    else:
        jobs.wait_event(jobid, "clean", timeout=TIMEOUT)
        notes = str(jobs.lookup(jobid, "eventlog", "guest.output"))
    assert reason in notes
    check(flux)


@pytest.mark.parametrize(
    "change",
    [
        lambda jobspec: jobspec["tasks"][0].update(count={"total": 2**62}),
        shell(**{"per-resource": {"type": "core", "count": 2**30}}),
    ],
    ids=["in total", "for each core"],
)
def test_a_job_with_too_many_tasks_fails_with_bounded_memory(change: Callable[[dict[str, Any]], None]) -> None:
    """Each job needs its own instance, because stopping the instance raises an error about the exceeded limit."""
    flux = pytest_flux.start(size=1, broker="embedded")
    test_job(flux, change, "exceeds the limit")
    assert memory(flux) < PEAK
    with pytest.raises(pytest_flux.InstanceError, match="a limit of pytest-flux, not of Flux, ended job"):
        flux.stop()


def test_a_huge_hostfile_is_not_expanded_in_full(flux: FluxInstance, tmp_path: Path) -> None:
    """Each line stands for a million hosts. The job must fail at the first unknown one, within the timeout."""
    (tmp_path / "hosts").write_text(f"{HOSTS}\n" * 1000)
    jobspec = from_command(["true"], environment={"PATH": os.defpath})
    shell(taskmap={"scheme": "hostfile", "value": str(tmp_path / "hosts")})(jobspec)
    jobid = flux.client.jobs.submit(jobspec)
    flux.client.jobs.wait_event(jobid, "clean", timeout=TIMEOUT)
    assert "host x1 not found in job nodelist" in flux.client.jobs.lookup(jobid, "guest.output")["guest.output"]
    check(flux)


def test_reloading_a_small_r_that_describes_huge_resources_is_rejected(flux: FluxInstance, tmp_path: Path) -> None:
    """About a hundred bytes describe a million nodes with 65,536 cores each."""
    execution = {"R_lite": [{"rank": "0-1048575", "children": {"core": "0-65535"}}], "nodelist": [HOSTS]}
    (tmp_path / "R").write_text(json.dumps({"version": 1, "execution": execution}))
    with pytest.raises(FluxError, match="exceeds the limit"):
        flux.rpc("resource.reload", {"path": str(tmp_path / "R"), "xml": False, "force": True})
    check(flux)


@pytest.mark.slow
def test_adding_a_key_to_a_directory_of_100000_keys_is_fast(flux: FluxInstance) -> None:
    """The check is implicit: a slow broker callback fails the test (see tests/slow_callbacks.py)."""
    value = {"ver": 1, "type": "val", "data": "eA=="}
    with Flux(flux.uri) as handle:
        for part in range(10):
            ops = [{"key": f"many.{part}-{number}", "flags": 0, "dirent": value} for number in range(10_000)]
            handle.rpc("kvs.commit", {"namespace": "primary", "flags": 0, "ops": ops}).get(TIMEOUT)
        kvs = Kvs(handle)
        for number in range(20):
            kvs.put(f"many.{number}", "y")
        assert kvs.get("many.9-9999") == b"x"


@pytest.mark.slow
def test_many_jobs_are_canceled_in_portions(flux: FluxInstance) -> None:
    jobs = flux.client.jobs
    ids = [jobs.submit(from_command(["true"]), urgency=0) for _ in range(120)]
    everything = {"dry_run": False, "userid": 0xFFFFFFFF, "states": 63, "severity": 0, "type": "cancel"}
    assert flux.rpc("job-manager.raiseall", everything) == {"count": 120, "errors": 0}
    for jobid in ids:
        jobs.wait_event(jobid, "clean", timeout=TIMEOUT)
