"""Commands do not send requests to another user's service because a job's eventlog names it."""

from __future__ import annotations

import json

import pytest

import pytest_flux
from pytest_flux.protocol import changes

pytestmark = pytest.mark.slow


def job_that_names(instance, service):
    """A mock job has no shell, so this is its only ``shell.init``."""
    job = instance.submit_mock("1h")
    job.wait_event("start")
    context = json.dumps({"service": service, "leader-rank": 0})
    append = [
        "flux",
        "kvs",
        "eventlog",
        "append",
        f"--namespace=job-{job.id}",
        "exec.eventlog",
        "shell.init",
        context,
    ]
    instance.run(append, check=True)
    return job


@pytest.mark.since(changes.CHECKED_SHELL_SERVICE)
def test_a_foreign_service_is_rejected(engine):
    with pytest_flux.start(broker=engine) as instance:
        job = job_that_names(instance, "nobody")
        for command in (
            "job wait-event -p exec {} shell.init",
            "job attach {}",
            "job hostpids {}",
            "exec -j {} true",
        ):
            done = instance.run("flux " + command.format(job.id))
            assert (done.returncode, "invalid service name" in done.stderr) == (1, True), (command, done.stderr)


def test_an_older_site_does_not_check():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.91.0"}}) as site:
        job = job_that_names(site, "nobody")
        assert "nobody" in site.run(f"flux job wait-event -p exec {job.id} shell.init", check=True).stdout
