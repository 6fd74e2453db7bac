"""Tests of a tool that submits jobs, on a cluster of 1,148 nodes, without any of its programs installed."""

from datetime import timedelta
from pathlib import Path

import pytest
import tool

from pytest_flux.faults import kill, lose, stop_queue

pytestmark = pytest.mark.flux(cluster="site.toml", role="guest", clock="manual")

MESH = tool.Step("mesh", "mesher")


@pytest.fixture
def site(flux_instance):
    """The instance, with stand-ins that succeed. The tool sleeps in its time."""
    flux_instance.program("mesher", takes="10m", writes={"mesh.dat": "1 2 3"})
    flux_instance.program("solver", takes="1h", writes={"energy.txt": "-3.5"})
    flux_instance.program("lint-mesh")
    flux_instance.program("plot")
    with flux_instance.clock.follow():
        yield flux_instance


def test_retries_once(flux_instance, tmp_path):
    solver = flux_instance.program("solver", takes="2h", status=[1, 0], writes={"energy.txt": "-3.5"})
    with flux_instance.clock.follow():
        assert tool.relax(tmp_path) == -3.5
    first, retry = flux_instance.jobs
    assert (retry.nodes, retry.queue, retry.time_limit) == (4, "gpu", timedelta(hours=3))
    assert (first.status, len(solver.calls)) == ("FAILED", 2)


def test_gives_up_after_two_attempts(site, tmp_path):
    site.program("mesher", status=3)
    with pytest.raises(tool.WorkflowError, match="mesh: FAILED"):
        tool.run([MESH], tmp_path)
    assert [job.returncode for job in site.jobs] == [3, 3]


def test_dependencies(site, tmp_path):
    tool.campaign(tmp_path)
    prepare, relax, check, report = site.jobs
    assert relax.dependencies == check.dependencies == [f"afterok:{prepare}"]
    assert report.dependencies == [f"afterok:{relax}", f"afterok:{check}"]


def test_completed_steps_are_not_repeated(site, tmp_path):
    site.program("lint-mesh", status=[1, 0])
    tool.run([tool.PREPARE, tool.CHECK, tool.REPORT], tmp_path)
    assert [job.name for job in site.jobs] == ["prepare", "check", "report", "check", "report"]


def test_a_step_reads_the_output_of_the_previous_one(site, tmp_path):
    def lint(call):
        assert Path(call.cwd, call.argv[1]).read_text() == "1 2 3"

    linter = site.program("lint-mesh", lint)
    tool.run([tool.PREPARE, tool.CHECK], tmp_path)
    assert [call.job.name for call in linter.calls] == ["check"]


def test_batch_script_uses_every_gpu(site, tmp_path):
    tool.relax(tmp_path)
    [job] = site.jobs
    [step] = job.jobs
    assert "#flux: -N4 -q gpu" in job.script
    assert (step.command[0], step.tasks, step.gpus) == ("solver", 16, job.gpus)
    assert all(host.startswith("gpu") for host in job.hosts)


def test_time_limit(site, tmp_path):
    site.program("mesher", takes=["45m", "20m"])
    tool.run([tool.PREPARE], tmp_path)
    assert [job.status for job in site.jobs] == ["TIMEOUT", "COMPLETED"]


def test_limits_of_the_site(site, tmp_path):
    with pytest.raises(tool.WorkflowError, match="exceeds policy limit"):
        tool.run([tool.Step("long", "solver", "-N1 -q gpu -t 2d")], tmp_path)
    assert site.jobs == []


def test_avoids_drained_nodes(site, tmp_path):
    site.drain("gpu[1-147]", "maintenance")
    tool.run([tool.Step("small", "plot", "-N1 -q gpu")], tmp_path)
    assert site.jobs[0].hosts == ["gpu148"]


def test_canceled_jobs_are_not_retried(site, tmp_path):
    site.program("mesher", lambda call: call.job.cancel(), takes="20m")
    with pytest.raises(tool.WorkflowError, match="mesh: CANCELED"):
        tool.run([MESH], tmp_path)
    assert len(site.jobs) == 1


def test_snapshot(site, tmp_path):
    tool.campaign(tmp_path)
    expected = """
        #1 prepare: COMPLETED
            command: mesher --out mesh.dat
            request: 1 task, 1 core, queue batch, time limit 30m
            cwd: <tmp>
            requires: {"properties": ["batch"]}
        #2 relax: COMPLETED
            script:
                #!/bin/sh
                #flux: -N4 -q gpu -t 3h
                flux run -N4 -n16 -g1 solver --input mesh.dat
            request: 4 whole nodes, queue gpu, time limit 3h
            cwd: <tmp>
            dependencies: afterok:#1
            requires: {"properties": ["gpu"]}
            #2.1 solver: COMPLETED
                command: solver --input mesh.dat
                request: 4 nodes, 16 tasks, 16 cores, 16 GPUs
        #3 check: COMPLETED
            command: lint-mesh mesh.dat
            request: 2 tasks, 8 cores, queue batch, time limit 1h
            cwd: <tmp>
            dependencies: afterok:#1
            requires: {"properties": ["batch"]}
        #4 report: COMPLETED
            command: plot energy.txt
            request: 1 task, 1 core, queue batch, time limit 1h
            cwd: <tmp>
            dependencies: afterok:#2, afterok:#3
            requires: {"properties": ["batch"]}
    """
    assert site.jobs.summary(full=True) == expected


def test_bad_day(site, tmp_path):
    """The queue is stopped, then the job is killed, then its retry loses a node."""
    site.faults.add(stop_queue(lasts="30m"), kill(job=1, at="45m"), lose(job=2, at="80m"))
    tool.run([tool.Step("long", "solver", "-N2 -t 2h")], tmp_path, attempts=3)
    killed, lost, last = site.jobs
    assert (killed.returncode, last.status) == (137, "COMPLETED")
    assert f"node failure on {lost.hosts[-1]}" in lost.story()
