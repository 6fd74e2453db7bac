"""The bodies of the tests. ``axes.py:FAILURES`` lists those that must fail."""

import fcntl
import os
import shlex
import sys
from pathlib import Path

import pytest

from pytest_flux import JobFailed, faults
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.system.unpatched import time


def _finish(flux, client, command, tasks=1):
    jobid = client.submit(command, tasks)
    flux.wait_all()
    return client.result(jobid)


def retry(flux, client, directory):
    command = ["rmdir", str(directory / "input")]
    assert _finish(flux, client, command) == "FAILED"
    (directory / "input").mkdir()
    assert _finish(flux, client, command) == "COMPLETED"
    jobs = [job for job in flux.jobs if not job.is_saved]
    assert [job.status for job in jobs] == ["FAILED", "COMPLETED"]
    assert not (directory / "input").exists()
    with pytest.raises(JobFailed, match="exit code 1"):
        jobs[0].check()
    jobs[1].check()
    _check_strictly(flux, directory)


def _check_strictly(flux, directory):
    script = directory / "careless.sh"
    script.write_text("false\necho done\n")
    job = flux.submit(["bash", str(script)])
    flux.wait_all()
    if not flux.settings.watch_scripts:
        with pytest.raises(RuntimeError, match="watch_scripts=False"):
            job.check(strict=True)
        return
    with pytest.raises(JobFailed, match="line 1 "):
        job.check(strict=True)
    job.check(strict=True, ignore="false")


def stand_in(flux, client, directory):
    # Only embedded brokers can replace a path.
    name = "./solver" if flux.lifecycle.engine() == "embedded" else "solver"
    solver = flux.program(name, takes="2s" if flux.settings.clock else 0, status=[1, 0])
    assert [_finish(flux, client, [name, turn]) for turn in ("first", "second")] == ["FAILED", "COMPLETED"]
    assert [call.argv[-1] for call in solver.calls] == ["first", "second"]
    # A wrapper executes a spy, which executes the real program.
    flux.program("numactl", exec=lambda call: call.argv[2:])
    mkdir = flux.program("mkdir", exec=lambda call: call.argv)
    command = ["numactl", "--localalloc", "mkdir", str(directory / "output")]
    assert _finish(flux, client, command) == "COMPLETED"
    assert ([call.argv for call in mkdir.calls], (directory / "output").is_dir()) == ([command[2:]], True)


def leftovers(flux, client, directory):
    """Leave a job and a program running, with locks that the next test needs."""
    for name in ("job", "program"):
        with open(f"{name}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)

    def service(name):
        return [sys.executable, "-IS", "service.py", f"{name}.lock", str(directory / name)]

    def wait_for(name):
        deadline = time.monotonic() + flux.settings.timeout
        while not (directory / name).exists():
            assert job.state != "INACTIVE"
            assert time.monotonic() < deadline
            time.sleep(0.01)

    job = flux.job(client.submit(service("job")))
    if flux.settings.clock == "manual":
        flux.clock.run_until((directory / "job").exists)
    wait_for("job")
    flux.run(f"{shlex.join(service('program'))} >/dev/null 2>&1 &", check=True)
    wait_for("program")


def recovery(flux, client, directory):
    assert client.result(int(Path("earlier.id").read_text())) == "FAILED"


def outage(flux, client, directory):
    """The outage lasts for the rest of the test, and must not reach the next one."""
    client.submit(["true"])
    flux.faults.add(faults.outage(lasts=None))
    assert "Connection refused" in flux.run("flux getattr size").stderr
    flux.submit(["true"])
    assert [job.status for job in flux.wait_all() if not job.is_saved] == ["COMPLETED", "COMPLETED"]


def allocation(flux, client, directory):
    """A tool in an allocation replaces a killed step, and cancels all jobs. That must spare those outside."""
    outside = flux.job(client.submit(["true"]))
    flux.wait_all()
    held = flux.submit(["true"], urgency=0)
    flux.program("solver", takes="10m")
    # Nothing moves a manual clock during run().
    flux.faults.add(faults.kill(step="solver", after=0 if flux.settings.clock == "manual" else "0.1s"))
    conf = {"policy": {"jobspec": {"defaults": {"system": {"duration": "1h"}}}}}
    # Real brokers reject delays, and nothing would move a manual clock past them.
    if flux.lifecycle.engine() == "embedded" and flux.settings.clock != "manual":
        conf["pytest-flux"] = {"state-wait": "0.1s"}
    with flux.allocation(conf=conf) as job:
        assert instance_uri(os.environ) != flux.uri
        flux.run("flux run solver || flux run true; flux cancel --all", check=True)
        assert job.wait_job(2).name == "true"
    assert [step.status for step in job.jobs] == ["FAILED", "COMPLETED"]
    assert job.jobs[1].time_limit.total_seconds() == 3600
    assert (flux.wait_job(1), job.status, held.state) == (outside, "COMPLETED", "SCHED")
    held.cancel()
    if flux.lifecycle.engine() == "embedded" and (flux.settings.has_fake_nodes or flux.size > 1):
        _lose_node_of_step(flux)


def _lose_node_of_step(flux):
    """The node is lost for the rest of the test, and must be back for the next one."""
    flux.faults.add(faults.lose(step="solver", after="0.1s", lasts=None))
    script = "#!/bin/sh\nflux run -N2 solver || flux run true\n"
    flux.run("flux batch -N2 --output=none", input=script, check=True)
    job = flux.wait_all()[-1]
    assert [each.status for each in (job, *job.jobs)] == ["COMPLETED", "FAILED", "COMPLETED"]


def failure(flux, client, directory):
    assert _finish(flux, client, ["false"]) == "COMPLETED", "the job has failed"


def task_limit(flux, client, directory):
    """The job fails as the test expects, but only because the embedded broker cannot run so many tasks."""
    assert _finish(flux, client, ["false"], tasks=1100) == "FAILED"


def stall(flux, client, directory):
    """``suite.py`` has shortened the stall_timeout."""
    time.sleep(flux.settings.timeout)
