"""What a recovery shows of the jobs that were active, and that it leaves them alone."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.client.releases import version_without
from pytest_flux.protocol import changes
from pytest_flux.protocol.changes import RECOVERY_WITHOUT_EXECUTION

pytestmark = pytest.mark.slow

PAGE = Path(__file__).parents[2] / "docs" / "recovery.rst"
SITE = """
[job-manager]
plugins = [{{load = "perilog.so"}}]
prolog.command = ["sh", "-c", "! test -e {directory}/block || exec sleep 600"]
"""
# The names of the jobs are the rows of the table in the manual.
SAVE = """set -e
running=$(flux submit --job-name=running sleep 600)
flux job wait-event $running start
flux submit --job-name="its dependent (afterok)" --dependency=afterok:$running true
flux submit --job-name="its dependent (afterany)" --dependency=afterany:$running -N1 true
touch block
flux job wait-event $(flux submit --job-name="in its prolog" true) prolog-start
flux job wait-event $(flux submit --job-name=pending -N1 -n2 true) priority
flux kvs put --sync saved=1
flux dump -q dump.tar
kill -9 $(flux getattr broker.pid)
"""


@pytest.fixture
def crashed(tmp_path):
    """The statedir of an instance that was killed with active jobs. Its dump is beside it."""
    (tmp_path / "site.toml").write_text(SITE.format(directory=tmp_path))
    (statedir := tmp_path / "state").mkdir()
    options = ["--broker=embedded", "-s1", "--test-cores=2", "--config-path=site.toml", f"-Sstatedir={statedir}"]
    command = [sys.executable, "-m", "pytest_flux", *options, "sh", "-c", SAVE]
    done = subprocess.run(command, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, timeout=120)
    assert (tmp_path / "dump.tar").exists(), done.stderr
    return statedir


def statuses(flux):
    return dict(
        line.split(":") for line in flux.run("flux jobs -ano {name}:{status}", check=True).stdout.splitlines()
    )


def saved_statuses(statedir):
    with pytest_flux.open_dump(statedir) as saved:
        return {job.name: job.status for job in saved.jobs()}


def documented(flux, engine):
    """The statuses that the manual allows for each job on this broker."""
    if engine == "embedded":
        column = 1
    elif version_without(flux.client, RECOVERY_WITHOUT_EXECUTION):
        column = 3
    else:
        column = 2
    table = PAGE.read_text(encoding="utf-8").partition("Jobs that were active")[2].split("\n\n=")[1]
    rows = [re.split(r" {2,}", line) for line in table.partition("\n\n")[0].splitlines()[3:-1]]
    return {row[0]: row[column].split(" or ") for row in rows}


@pytest.mark.parametrize("scheduler", ["simple", "fluxion"])
def test_the_table_of_the_manual_and_the_timeouts(engine, crashed, scheduler):
    if (engine, scheduler) == ("system", "fluxion"):
        pytest.skip("the table does not apply to an installed Fluxion")
    with pytest_flux.start(broker=engine, recovery=crashed.parent / "dump.tar", scheduler=scheduler) as flux:
        expected = documented(flux, engine)
        jobs = {job["name"]: flux.job(job["id"]) for job in flux.client.jobs.list(["name"])}
        assert jobs.keys() == expected.keys()
        for name, [status, *others] in expected.items():
            if not others:
                jobs[name].wait("INACTIVE" if status == "FAILED" else status)
        for name, status in statuses(flux).items():
            assert status in expected[name], name
            if status == "FAILED":
                continue
            with pytest.raises(pytest_flux.JobTimeout, match="a recovered instance runs no jobs") as caught:
                jobs[name].wait(timeout=0.2)
            assert ("waiting for its dependency" in str(caught.value)) == (status == "DEPEND")
            assert ('broker="embedded"' in str(caught.value)) == (status == "RUN" and engine == "system")


@pytest.mark.parametrize("clock", [[], ["--clock=manual", "-Sclock.start=1000"]], ids=["real", "virtual"])
def test_the_embedded_fluxion_denies_only_new_jobs(crashed, clock):
    options = ["--broker=embedded", "-s1", "--scheduler=fluxion", *clock, f"--recovery={crashed}"]
    script = "flux job wait-event $(flux submit --job-name=new -N1 true) exception"
    command = [sys.executable, "-m", "pytest_flux", *options, "--recovery-in-place", script]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60)
    assert "unsatisfiable" in done.stdout, done.stderr
    saved = saved_statuses(crashed)
    assert [saved["pending"], saved["its dependent (afterany)"], saved["new"]] == ["SCHED", "SCHED", "FAILED"]


@pytest.mark.since(changes.RECOVERY_WITHOUT_EXECUTION)
def test_the_personality_job_leaves_saved_jobs_alone(engine, crashed):
    before = saved_statuses(crashed)
    with pytest_flux.start(broker=engine, recovery=crashed, personality="job") as flux:
        assert statuses(flux)["in its prolog"] == "RUN"
    assert saved_statuses(crashed) == before
    assert before["running"] == "RUN"


@pytest.mark.system_flux
def test_the_personality_job_respects_the_switch_for_the_cleanup(system_flux, tmp_path, monkeypatch):
    """With ``FLUX_DISABLE_JOB_CLEANUP``, a running job is not canceled at shutdown, on any flux-core release."""
    monkeypatch.setenv("FLUX_DISABLE_JOB_CLEANUP", "1")
    with pytest_flux.start(broker=system_flux, personality="job", statedir=tmp_path) as flux:
        flux.run("flux submit --setattr=system.exec.test.run_duration=600s --wait-event=start true", check=True)
    assert saved_statuses(tmp_path) == {"true": "RUN"}
