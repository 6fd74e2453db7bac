"""What the scheduler's module lets others see of waiting jobs, and its debug flags."""

from __future__ import annotations

import errno
import os
import re
import subprocess
import time
from collections.abc import Iterator
from typing import Any

import pytest

import pytest_flux
from pytest_flux.instance.job import Job
from tests.parity.instances import Engine

DEADLINE = 60.0
REASON = {"reason_pending": "insufficient resources"}


@pytest.fixture
def instance(engine: Engine) -> Iterator[pytest_flux.FluxInstance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(size=1, cores=2, broker=engine.name, scheduler="simple") as started:
            started.rpc("module.remove", {"name": "sched-simple"})
            started.rpc("module.load", {"path": "sched-simple", "args": ["mode=limited=2", "log-level=debug"]})
            yield started


def await_annotations(instance: pytest_flux.FluxInstance, jobs: list[Job], *expected: dict[str, Any]) -> None:
    """Ask until the scheduler has annotated the jobs so. It does that when it has time."""
    deadline = time.monotonic() + DEADLINE
    found: list[dict[str, Any]] = []
    while found != list(expected):
        assert time.monotonic() < deadline, found
        listed = [instance.client.jobs.get(job.id, ["annotations"]) for job in jobs]
        found = [answer.get("annotations", {}).get("sched", {}) for answer in listed]


def test_jobs_in_the_window_say_why_they_wait(instance: pytest_flux.FluxInstance) -> None:
    instance.rpc("sched-simple.debug", {"op": "setbit", "flags": 2})
    jobs = [instance.submit(["sleep", "inf"], nodes=1, exclusive=True) for _ in range(4)]
    summary = {"resource_summary": jobs[0].wait_event("alloc")["context"]["annotations"]["sched"]["resource_summary"]}
    await_annotations(instance, jobs, summary, REASON | {"jobs_ahead": 0}, REASON | {"jobs_ahead": 1}, {})
    assert instance.rpc("job-manager.alloc-query") == {"queue_length": 1, "alloc_pending": 2, "running": 1}
    instance.client.jobs.urgency(jobs[3].id, 20)
    await_annotations(instance, jobs, summary, REASON | {"jobs_ahead": 1}, {}, REASON | {"jobs_ahead": 0})
    jobs[0].cancel()
    await_annotations(instance, jobs[1:], REASON | {"jobs_ahead": 0}, REASON | {"jobs_ahead": 1}, summary)


def test_details_in_the_log(instance: pytest_flux.FluxInstance) -> None:
    jobs = [instance.submit(["sleep", "inf"]) for _ in range(2)]
    jobs[0].wait_event("start")
    jobs[1].cancel()
    jobs[1].wait_event("clean")
    instance.rpc("module.remove", {"name": "sched-simple"})
    instance.rpc("module.load", {"path": "sched-simple", "args": ["log-level=debug"]})
    # When it answers, it has heard of the jobs.
    instance.rpc("sched-simple.debug", {"op": "clr", "flags": 0})
    command = [f"{instance.rundir}/bin/flux", "dmesg"]
    log = subprocess.run(command, env={**os.environ, "FLUX_URI": instance.uri}, stdout=subprocess.PIPE, text=True)
    for line in (
        r"alloc: \S+: rank0/core0",
        r"free: \S+: rank0/core1 \(final\)",
        r"hello: id=\S+ priority=16 userid=\d+ t_submit=\d+\.\d",
    ):
        assert re.search(rf"sched-simple\.debug\[0\]: {line}$", log.stdout, re.MULTILINE)


def test_refusals(instance: pytest_flux.FluxInstance) -> None:
    running = instance.submit(["sleep", "inf"], time_limit=600)
    running.wait_event("start")
    instance.rpc("sched-simple.debug", {"op": "set", "flags": 1 | 4})
    denied = instance.submit(["true"]).wait_event("exception")["context"]
    assert (denied["type"], denied["note"]) == ("alloc", "DEBUG_FAIL_ALLOC")
    with pytest.raises(pytest_flux.FluxError) as caught:
        instance.client.jobs.update(running.id, {"attributes.system.duration": 1200})
    assert (caught.value.errnum, caught.value.text) == (errno.EINVAL, "scheduler refused expiration update")
    running.cancel()
