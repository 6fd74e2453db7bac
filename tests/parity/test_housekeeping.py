"""The program that cleans nodes after a job."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from tests.parity.instances import Engine

DEADLINE = 60.0


@pytest.fixture
def instance(engine: Engine, tmp_path: Path) -> Iterator[pytest_flux.FluxInstance]:
    """Two nodes; housekeeping writes its variables to a file, and runs until it gets a signal."""
    script = f'echo "$FLUX_JOB_ID $FLUX_JOB_USERID $FLUX_JOB_RANKS" >>{tmp_path}/began; exec sleep inf'
    table = {"command": ["sh", "-c", script], "release-after": "0"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        conf = {"job-manager": {"housekeeping": table}}
        with pytest_flux.start(size=2, broker=engine.name, scheduler="simple", conf=conf) as started:
            yield started


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + DEADLINE
    while not condition():
        assert time.monotonic() < deadline


def tool(instance: pytest_flux.FluxInstance, *words: str) -> str:
    """What `flux housekeeping` prints."""
    command = [f"{instance.rundir}/bin/flux", "housekeeping", *words]
    environ = {**os.environ, "FLUX_URI": instance.uri}
    return subprocess.run(command, env=environ, stdout=subprocess.PIPE, text=True, check=True).stdout


def kill(instance: pytest_flux.FluxInstance, **which: object) -> None:
    instance.rpc("job-manager.housekeeping-kill", {"signum": 15, **which})


def test_nodes_are_cleaned_before_others_get_them(instance: pytest_flux.FluxInstance, tmp_path: Path) -> None:
    def cleaned() -> list[dict[str, Any]]:
        return list(instance.rpc("job-manager.stats-get")["housekeeping"]["running"].values())

    began = tmp_path / "began"
    job = instance.submit(["true"], nodes=2, num_tasks=2, exclusive=True)
    # The job does not wait for it.
    job.wait_event("clean")
    wait_until(lambda: began.exists() and began.read_text().count("\n") == 2)
    assert set(began.read_text().splitlines()) == {f"{job.id} {os.getuid()} 0-1"}
    assert [(one["pending"], one["allocated"]) for one in cleaned()] == [("0-1", "0-1")]
    assert tool(instance, "list", "-no", "{id.dec} {nnodes} {pending.ranks}") == f"{job.id} 2 0-1\n"
    assert tool(instance, "list", "-i1", "-no{ranks}") == "1\n"
    assert tool(instance, "list").split()[:5] == ["JOBID", "NNODES", "#ACTIVE", "RUNTIME", "NODELIST"]
    wide = instance.submit(["true"], nodes=2, num_tasks=2, exclusive=True)
    narrow = instance.submit(["true"], nodes=1, exclusive=True, urgency=8)
    wide.wait_event("priority")
    narrow.wait_event("priority")
    tool(instance, "kill", "-t1")
    wait_until(lambda: cleaned()[0]["allocated"] == "0")
    instance.rpc("job-manager.urgency", {"id": wide.id, "urgency": 0})
    assert narrow.wait_event("alloc")["context"]["annotations"]["sched"]["resource_summary"].startswith("rank1/")
    kill(instance, jobid=job.id)
    narrow.wait_event("clean")
    wait_until(lambda: [one["pending"] for one in cleaned()] == ["1"])

    def is_killed() -> bool:
        # Once may not do: the program after the second job may not have started yet.
        kill(instance)
        return not cleaned()

    wait_until(is_killed)
    wide.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "left"), [((), "1"), (("test-hello-nopartial",), "")])
def test_reloaded_scheduler_keeps_nodes_in_housekeeping_allocated(
    instance: pytest_flux.FluxInstance, arguments: tuple[str, ...], left: str
) -> None:
    """If the scheduler does not support partially released jobs, the remaining node is freed instead."""

    def uncleaned() -> str:
        return ",".join(
            one["allocated"] for one in instance.rpc("job-manager.stats-get")["housekeeping"]["running"].values()
        )

    instance.submit(["true"], nodes=2, num_tasks=2, exclusive=True).wait_event("clean")
    wait_until(lambda: uncleaned() == "0-1")
    kill(instance, ranks="0")
    wait_until(lambda: uncleaned() == "1")
    command = [f"{instance.rundir}/bin/flux", "module", "reload", "-f", "sched-simple", *arguments]
    subprocess.run(command, env={**os.environ, "FLUX_URI": instance.uri}, check=True)
    wait_until(lambda: uncleaned() == left)
    allocated = instance.rpc("resource.sched-status")["allocated"]
    assert [part["rank"] for part in (allocated or {"execution": {"R_lite": []}})["execution"]["R_lite"]] == [
        rank for rank in [left] if rank
    ]
    kill(instance)
    wait_until(lambda: not uncleaned())
