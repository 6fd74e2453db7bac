"""Nested instances share the clock of the outermost instance."""

from __future__ import annotations

import json
import sys

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.embedded.broker.resource.discovery import cores

instance = flux_instance(size=2, broker="embedded", clock="manual", scope="module")


def batch(instance, tmp_path, script, options="-n1 -t1d"):
    (tmp_path / "script").write_text(f"#!/bin/sh\n{script}\n")
    done = instance.run(f"flux batch {options} --output={tmp_path}/out {tmp_path}/script", check=True)
    return instance.job(done.stdout.strip())


def finish(instance, job):
    instance.clock.run_until(lambda: job.state == "INACTIVE")
    info = job.info()
    return job.wait().status, info["t_cleanup"] - info["t_run"]


@pytest.mark.slow
def test_inner_jobs_take_virtual_time(instance, tmp_path):
    instance.clock.advance("5d")
    begin = instance.clock.now().timestamp()
    script = "flux run -N2 sleep 2h; flux run -t30m sleep inf 2>/dev/null; flux jobs -a --json"
    job = batch(instance, tmp_path, script, "-N2 -t3h")
    assert finish(instance, job) == ("COMPLETED", 9000)
    inner = json.loads((tmp_path / "out").read_text())["jobs"]
    assert sorted((each["t_run"] - begin, each["t_cleanup"] - begin, each["result"]) for each in inner) == [
        (0, 7200, "COMPLETED"),
        (7200, 9000, "TIMEOUT"),
    ]


@pytest.mark.slow
def test_the_outer_time_limit_ends_it(instance, tmp_path):
    job = batch(instance, tmp_path, "sleep 2h", "-n1 -t1h")
    assert finish(instance, job) == ("TIMEOUT", 3600)


@pytest.mark.slow
def test_two_levels(instance, tmp_path):
    job = batch(instance, tmp_path, "flux alloc -n1 flux run --mock=1h true; flux clock advance 1h")
    assert finish(instance, job) == ("FAILED", 3600)
    assert "only the outermost instance can move the clock" in (tmp_path / "out").read_text()


@pytest.mark.slow
def test_time_goes_on_after_a_nested_instance_is_killed(instance, tmp_path):
    job = batch(instance, tmp_path, "flux run sleep 2h")
    instance.clock.advance("1h")
    job.kill(9)
    assert finish(instance, job) == ("FAILED", 3600)


@pytest.mark.slow
def test_auto(tmp_path):
    with pytest_flux.start(broker="embedded", clock="auto") as instance:
        job = batch(instance, tmp_path, "flux run sleep 2h; flux run --mock=2h true", "-n1 -t5h")
        assert job.wait() == 0
        assert 4 * 3600 < job.info()["t_cleanup"] - job.info()["t_run"] < 4 * 3600 + 300


@pytest.mark.slow
def test_a_nested_broker_is_forked_with_the_surroundings_of_its_job(instance, tmp_path):
    script = """
        flux python -c "import psutil; print(psutil.Process($(flux getattr broker.pid)).cmdline())"
        flux exec -r0 sh -c 'echo "$MARK ${PYTEST_CURRENT_TEST-unset} $PWD"'
        flux run sh -c 'echo ${PMI_SIZE}; yes | head -1'
    """
    options = f"-n1 -t1h --env=MARK=inner --env=-PYTEST_CURRENT_TEST --cwd={tmp_path}"
    assert finish(instance, batch(instance, tmp_path, script, options)) == ("COMPLETED", 0)
    command, *rest = (tmp_path / "out").read_text().splitlines()
    assert "'broker'" not in command
    assert rest == [f"inner unset {tmp_path}", "1", "y"]


@pytest.mark.slow
@pytest.mark.skipif(not sys.platform.startswith("linux") or len(cores()) < 2, reason="needs two cores and affinity")
def test_a_nested_broker_binds_tasks_to_its_own_cores(instance, tmp_path):
    first = instance.job(instance.run("flux submit --requires=rank:0 sleep inf", check=True).stdout.strip())
    show = "grep Cpus_allowed_list /proc/self/status"
    job = batch(instance, tmp_path, f"{show}; flux run {show}", "-n1 -t1h --requires=rank:0")
    assert finish(instance, job) == ("COMPLETED", 0)
    first.cancel()
    assert finish(instance, first)[0] == "CANCELED"
    of_script, of_task = (tmp_path / "out").read_text().splitlines()
    assert of_task == of_script


def test_a_nested_broker_reports_a_wrong_option(instance):
    done = instance.run("flux run flux broker --nonsense")
    assert (done.returncode, "--nonsense" in done.stderr) == (1, True)


@pytest.mark.slow
def test_a_users_own_flux_is_executed(instance, tmp_path):
    (tmp_path / "flux").write_text('#!/bin/sh\necho "mine: $1"\n')
    (tmp_path / "flux").chmod(0o755)
    assert instance.run(f"flux run {tmp_path}/flux broker", check=True).stdout == "mine: broker\n"


def test_the_log_has_the_virtual_duration_of_a_failed_script(instance, tmp_path):
    finish(instance, batch(instance, tmp_path, "sleep 2m; exit 3"))
    assert "Exited (rc=3) 120.0s\n" in (tmp_path / "out").read_text()
