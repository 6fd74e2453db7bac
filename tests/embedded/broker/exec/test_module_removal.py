"""What happens to running jobs when the module job-exec is removed."""

import psutil
import pytest

import pytest_flux
from pytest_flux.protocol import changes
from tests.embedded.pedantic.printed import find_reports

pytestmark = pytest.mark.slow

DEADLINE = 60.0
OLDER_SITE = {"pytest-flux": {"flux-version": "0.88.0"}}


def start_job(flux, prelude=""):
    """Return a running job and its task."""
    job = flux.submit(f"{prelude}echo $$; exec sleep 1000")
    event = flux.client.jobs.wait_event(job.id, "data", "guest.output", timeout=DEADLINE)
    return job, psutil.Process(int(event["context"]["data"]))


@pytest.mark.since(changes.JOBS_END_WITH_EXECUTION)
def test_running_jobs_fail(engine):
    with pytest_flux.start(broker=engine) as flux:
        job, _ = start_job(flux)
        flux.rpc("module.remove", {"name": "job-exec"})
        assert "job-exec unloading" in job.wait_event("exception")["context"]["note"]
        assert (job.wait().exit_code, job.status) == (1, "FAILED")
        flux.run("flux module load job-exec && flux run true", check=True)
        assert find_reports(flux.log) == []


def test_tasks_get_no_grace_period():
    with pytest_flux.start(broker="embedded", conf={"exec": {"kill-timeout": "1h"}}) as flux:
        job, task = start_job(flux, "trap '' TERM; ")
        flux.rpc("module.remove", {"name": "job-exec"})
        task.wait(DEADLINE)
        assert job.wait().exit_code == 1


def test_bgexec_jobs_survive():
    with pytest_flux.start(broker="embedded", conf={"exec": {"method": "bgexec"}}) as flux:
        job, _ = start_job(flux)
        flux.run("flux module reload job-exec", check=True)
        flux.client.jobs.cancel(job.id, "enough")
        assert job.wait_event("exception")["context"]["note"] == "enough"
        job.wait_event("clean")


def test_an_older_site_fails_jobs_when_the_module_returns():
    with pytest_flux.start(broker="embedded", conf=OLDER_SITE) as flux:
        job, _ = start_job(flux)
        flux.run("flux module reload job-exec", check=True)
        assert "reattach to running job is not implemented" in job.wait_event("exception")["context"]["note"]
        job.wait_event("clean")
        [report] = find_reports(flux.log)
        assert "job-exec was removed" in report


def test_pedantic_mode_keeps_the_module_at_an_older_site():
    with pytest_flux.start(broker="embedded", conf=OLDER_SITE, pedantic=True) as flux:
        job, _ = start_job(flux)
        with pytest.raises(pytest_flux.FluxError, match="job-exec was removed"):
            flux.rpc("module.remove", {"name": "job-exec"})
        job.cancel()
