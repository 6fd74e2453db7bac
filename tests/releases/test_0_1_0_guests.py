"""Tests as a user of release 16da81ac wrote them. They pass on that release, and must keep passing unedited."""

import asyncio
import sys
import time

import pytest

import pytest_flux
from pytest_flux.faults import lose

SITE = """
[[resource.config]]
hosts = "node[1-100]"
cores = "0-63"
[banks.lab]
max_running_jobs = 2
max_active_jobs = 3
"""

TOOL = """
import subprocess, time
job = subprocess.check_output(["flux", "submit", "solver"], text=True).strip()
while subprocess.check_output(["flux", "jobs", "-no", "{state}", job], text=True).strip() != "INACTIVE":
    time.sleep(1200)
"""

pytestmark = pytest.mark.flux(broker="embedded")
fake_nodes = pytest.mark.flux(clock="manual", conf={"fake-resources": {"nnodes": 1000, "cores-per-node": 96}})


@pytest.fixture
def site(flux_instance_factory, tmp_path):
    (tmp_path / "site.toml").write_text(SITE)
    return flux_instance_factory(broker="embedded", cluster=tmp_path / "site.toml", role="guest", clock="manual")


def test_a_guest_has_no_privileges(site):
    assert "FLUX_URI" not in site.env
    assert "only the instance owner" in site.run("flux submit --urgency=31 true").stderr
    site.owner.run("flux queue disable --message=maintenance", check=True)
    assert "maintenance" in site.run("flux submit true").stderr


def test_a_bank_limits_jobs(site):
    assert site.run("flux submit --bank=nosuch true").returncode == 1
    for _ in range(2):
        site.submit_mock("1h").wait("RUN")
    assert site.submit_mock("1h").state == "DEPEND"
    assert "user has max active jobs" in site.run("flux submit true").stderr


def test_a_job_waits_for_other_users(site):
    site.other_users.fill(waiting=20, runtime=("2h", "8h"))
    job = site.submit_mock("10m", nodes=4)
    assert site.wait_all() == [job]
    assert job.info()["t_run"] - job.info()["t_submit"] >= 7200
    assert (len(job.ranks), job.runtime.total_seconds()) == (4, pytest.approx(600, abs=5))


@fake_nodes
def test_one_task_of_a_large_job_crashes(flux_instance):
    flux_instance.program("solver", takes="2h", ranks={4711: {"takes": ["10m", "2h"], "status": [1, 0]}})
    for _ in range(2):
        flux_instance.submit(["solver"], nodes=1000, num_tasks=96_000)
    assert [job.status for job in flux_instance.wait_all()] == ["FAILED", "COMPLETED"]


@fake_nodes
@pytest.mark.flux_faults(lose(job=1, at="30m"))
def test_a_job_loses_a_node(flux_instance):
    job = flux_instance.submit_mock("2h", nodes=8)
    flux_instance.wait_all()
    assert (job.status, job.wait().fatal_exception) == ("FAILED", "exec")
    assert flux_instance.faults.history[0][1] == 'lose(job=1, at="30m") begins on fake7'


@pytest.mark.flux(clock="manual")
def test_a_whole_tool_follows_the_clock(flux_instance):
    pytest.importorskip("time_machine")
    flux_instance.program("solver", takes="50m")
    with flux_instance.clock.follow(processes=True):
        started = time.time()
        flux_instance.run([sys.executable, "-c", TOOL], check=True)
        assert time.time() - started == pytest.approx(3600, abs=60)
    assert flux_instance.jobs[0].status == "COMPLETED"


def test_the_output_of_a_batch_job(flux_instance, tmp_path):
    flux_instance.run("flux batch -n1 --wrap echo done", cwd=tmp_path, check=True)
    [job] = flux_instance.jobs
    assert job.output(text=True, files=True).stdout == "done\n"


def test_full_snapshots_stay_the_same(flux_instance):
    job = flux_instance.submit(
        ["false"], ntasks=1, num_nodes=1, duration=300, job_name="a", urgency=3, env={"N": "8"}
    )
    result = job.result()
    assert (result.success, result.succeeded, result.return_code, result.exit_code) == (False, False, 1, 1)
    assert (
        flux_instance.jobs.summary(full=True)
        == """
        #1 a: FAILED, exit code 1
            command: false
            request: 1 node, 1 task, 1 core, time limit 5m
            urgency: 3
            env: N=8
    """
    )


def test_an_async_wait_times_out(flux_instance_async):
    async def main():
        job = await flux_instance_async.submit(["true"], urgency=0)
        with pytest.raises(pytest_flux.JobTimeout):
            await job.result(timeout=0.05)

    asyncio.run(main())


def test_a_conftest_sets_options_and_implements_hooks(pytester):
    pytester.makeconftest("""
        import dataclasses

        def pytest_configure(config):
            assert config.getoption("--flux-size") is None
            config.option.flux_report = "report.html"

        def pytest_flux_settings(settings):
            return dataclasses.replace(settings, size=2, broker="embedded")
    """)
    pytester.makepyfile("def test_it(flux_instance): assert flux_instance.size == 2")
    pytester.runpytest_subprocess().assert_outcomes(passed=1)
    assert (pytester.path / "report.html").exists()
