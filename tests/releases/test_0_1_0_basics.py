"""Tests as a user of release d5ea7899 wrote them. They pass on that release, and must keep passing unedited."""

import os
import subprocess
import sys
import time
from datetime import datetime, timedelta, timezone

import pytest

import pytest_flux
from pytest_flux.faults import bad_day, drain, kill, preempt, refuse
from tests.shell import PYTHON

SITE = """
[access]
allow-guest-user = true
[[resource.config]]
hosts = "node[1-8]"
cores = "0-3"
[queues.batch]
policy.limits.duration = "12h"
[policy.jobspec.defaults.system]
queue = "batch"
duration = "6h"
"""


@pytest.fixture
def flux():
    with pytest_flux.start(broker="embedded") as instance:
        yield instance


@pytest.fixture
def site(tmp_path):
    (tmp_path / "site.toml").write_text(SITE)
    with pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml", clock="manual") as instance:
        yield instance


def test_results_compare_with_codes_and_names(flux):
    failed, killed = flux.submit("echo out; echo err >&2; exit 3"), flux.submit("kill -9 $$")
    assert (failed.wait() == 3, failed.wait() == "FAILED", bool(failed.wait())) == (True, True, False)
    assert (failed.output().stdout, failed.output(text=True).stderr) == (b"out\n", "err\n")
    assert killed.wait().returncode == 137
    with pytest.raises(pytest_flux.JobFailed):
        failed.result().check()


def test_output_of_a_job_that_wrote_to_a_file_can_be_left_out(flux, tmp_path):
    job = flux.submit(["echo", "hello"], output=tmp_path / "out")
    assert job.output(text=True, files=False).stdout == ""
    assert (tmp_path / "out").read_text() == "hello\n"


def test_a_wait_that_times_out_raises(flux):
    job = flux.submit(["true"], urgency=0)
    with pytest.raises(pytest_flux.JobTimeout):
        job.wait(timeout=0.05)
    job.cancel()
    assert job.wait() == "CANCELED"


def test_snapshots_stay_the_same(flux):
    first = flux.submit(["true"], time_limit="5m", urgency=20, env={"MODE": "fast"})
    flux.submit(["false"], dependency=f"afterok:{first}", name="check")
    assert (
        flux.wait_all().summary()
        == """
        #1 true: COMPLETED
            command: true
            request: 1 task, 1 core, time limit 5m
        #2 check: FAILED, exit code 1
            command: false
            request: 1 task, 1 core
            dependencies: afterok:#1
        """
    )


def test_the_user_owns_a_site_that_admits_guests(site):
    assert site.env["FLUX_URI"] == site.uri
    assert site.run("flux getattr security.owner", check=True).stdout == f"{os.getuid()}\n"
    site.run("flux kvs put key=1 && flux submit --flags=waitable --urgency=31 true", check=True)
    assert site.run("flux submit -t13h true").returncode == 1


def test_stand_ins_count_launches_and_write_once(site, tmp_path):
    solver = site.program("solver", takes="2h", status=[1, 0], stdout="done\n", writes={"energy.txt": "-3.5"})
    first = site.submit(["solver", "in.dat"], nodes=2, num_tasks=8, cwd=tmp_path)
    second = site.submit(["solver"], dependency=f"afterany:{first}", cwd=tmp_path)
    assert [job.status for job in site.wait_all()] == ["FAILED", "COMPLETED"]
    assert [(call.argv[1:], call.job) for call in solver.calls] == [(["in.dat"], first), ([], second)]
    assert (first.nodes, first.tasks, first.hosts, first.queue) == (2, 8, ["node1", "node2"], "batch")
    assert (first.output(text=True).stdout, (tmp_path / "energy.txt").read_text()) == ("done\n", "-3.5")


@pytest.mark.slow
def test_a_batch_job_has_a_broker_on_each_node(site, tmp_path):
    site.program("solver", takes="1h")
    script = "flux exec -r all flux getattr rank | sort >ranks; flux run -N2 solver"
    site.run(["flux", "batch", "-N2", "-t3h", f"--cwd={tmp_path}", "--wrap", script], check=True)
    (batch,) = site.wait_all()
    assert (batch.status, batch.time_limit) == ("COMPLETED", timedelta(hours=3))
    assert [job.command for job in batch.jobs] == [["solver"]]
    assert (tmp_path / "ranks").read_text() == "0\n1\n"


def test_the_clock_starts_in_2000_and_enforces_limits(site):
    assert site.clock.now() == datetime(2000, 1, 1, tzinfo=timezone.utc)
    job = site.submit(["sleep", "inf"], time_limit="8h")
    site.clock.advance("8h")
    assert job.wait() == "TIMEOUT"


def test_follow_leaves_child_processes_in_real_time(site):
    with site.environ(), site.clock.follow():
        start = time.time()
        time.sleep(3600)
        assert time.time() - start == pytest.approx(3600, abs=1)
        years = subprocess.check_output(
            f"{PYTHON} -c 'import time; print(time.gmtime().tm_year)'; date +%Y", shell=True, text=True
        )
    assert [int(year) > 2020 for year in years.split()] == [True, True]


@pytest.mark.slow
def test_faults_take_ranks_and_job_numbers():
    day = bad_day(kill(job=1, signal=9, at="10m"), preempt(job=2, at="20m"), drain(rank=1, at="30m"), size=2)
    with day.instance() as flux:
        jobs = [flux.submit_mock("1h", nodes=1) for _ in range(2)]
        time.sleep(31 * 60)
        assert (jobs[0].returncode, bool(jobs[1].wait())) == (137, False)
        assert flux.run("flux resource drain -no {ranks}", check=True).stdout == "1\n"
        flux.faults.add(refuse())
        assert flux.run("flux submit true").returncode == 1


def test_flux_start_returns_the_exit_code_of_its_command():
    start = os.path.join(os.path.dirname(sys.executable), "flux-start")
    command = [start, "--broker=embedded", "-s2", "sh", "-c", 'test -n "$FLUX_URI" && flux getattr size; exit 7']
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stdout) == (7, "2\n")
