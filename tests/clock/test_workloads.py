"""Generated workloads are exact to the microsecond. ``CLOCK_SEEDS=100:200`` runs another range of seeds."""

from __future__ import annotations

import os
import random
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest

from tests.clock.workloads import OPENING, Result, generate, simulate

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

DRIVERS = [
    ("none", "wait_all"),
    ("processes", "monitor"),
    ("threads", "wait"),
    ("none", "advance"),
    ("processes", "wait_all"),
    ("none", "run_until"),
    ("threads", "wait_all"),
    ("processes", "run_until"),
    ("threads", "advance"),
    ("processes", "wait"),
    ("threads", "monitor"),
    ("processes", "advance"),
    ("threads", "run_until"),
]
"""What follows the clock, and the call that moves it."""

IN_CI = 6
FIRST, LAST = map(int, os.environ.get("CLOCK_SEEDS", "0:52").split(":"))
SEEDS = [pytest.param(seed, marks=[] if seed < IN_CI else [pytest.mark.heavy]) for seed in range(FIRST, LAST)]

WORK = "i=0; while [ $i -lt 30000 ]; do i=$((i+1)); done"
"""Takes longer than the shortest sleep, but much less than the CPU time for which the clock stands still."""

POLLS = 2000
"""Pollers give up, so that a call that overshoots fails instead of hanging."""

MONITOR_INTERVAL = 333
"""No job ends at one of its first polls, where the monitor's view would depend on the kind of job."""


def submit(flux, plan, jobs, directory):
    seconds = plan.takes / 1000
    limit = dependency = None
    if plan.time_limit is not None:
        limit = f"{plan.time_limit / 1000}s"
    if plan.dependency is not None:
        dependency = f"{plan.dependency[0]}:{jobs[plan.dependency[1]].id}"
    solver = f"solver{plan.takes}"
    if plan.kind == "batch":
        options = [
            f"--{name}={value}" for name, value in (("time-limit", limit), ("dependency", dependency)) if value
        ]
        command = ["flux", "batch", "-n1", *options, "--wrap", f"sleep {seconds / 2}; flux run sleep {seconds / 2}"]
        return flux.job(flux.run(command, cwd=directory, check=True).stdout.strip())
    if plan.kind == "cancel":
        command = f"sleep {seconds}; flux cancel {jobs[plan.victim].id}; true"
    else:
        command = {
            "sleep": ["sleep", str(seconds)],
            "stand-in": [solver],
            "script": f"sleep {seconds / 2}; sleep {seconds / 2}",
            "busy": f"{WORK}; sleep {seconds}",
            "timeout": ["timeout", str(plan.timeout / 1000), solver],
            "python": [sys.executable, "-c", f"import time; time.sleep({seconds})"],
        }[plan.kind]
    return flux.submit(command, time_limit=limit, dependency=dependency)


@contextmanager
def polling_thread(seconds, poll):
    stop = threading.Event()

    def run():
        for _ in range(POLLS):
            if stop.wait(seconds):
                return
            poll()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@contextmanager
def polling_process(seconds):
    script = f"import time\nfor _ in range({POLLS}): time.sleep({seconds})"
    with subprocess.Popen([sys.executable, "-c", script]) as process:
        try:
            yield
        finally:
            process.kill()


def drive(flux, call, job, end, last_end):
    """Wait for one job or for all. Return the time at which the call should have returned."""
    if call == "wait_all":
        flux.wait_all()
        return last_end
    if call == "monitor":
        states = []
        with polling_thread(MONITOR_INTERVAL / 1000, lambda: states.append(job.state)):
            flux.clock.run_until(lambda: "INACTIVE" in states)
        return end + -end % MONITOR_INTERVAL
    if call == "advance":
        flux.clock.advance(end / 1000)
        assert job.state == "INACTIVE"
    elif call == "run_until":
        flux.clock.run_until(lambda: job.state == "INACTIVE")
    else:
        job.wait()
    return end


@pytest.mark.parametrize("seed", SEEDS)
def test_workload(seed, flux_instance_factory, tmp_path):
    chance = random.Random(seed)
    follows, call = DRIVERS[seed % len(DRIVERS)]
    cores, plans = generate(chance, is_crowded=seed % 5 == 2, has_python=follows == "processes")
    expected = simulate(cores, plans)
    awaited, last_end = chance.randrange(len(plans)), max(each.end for each in expected)
    # The number of drivers is odd, so each runs in both modes.
    flux = flux_instance_factory(broker="embedded", clock="manual", cores=cores, timeout=200, pedantic=seed % 2 == 1)
    for takes in {plan.takes for plan in plans}:
        flux.program(f"solver{takes}", takes=takes / 1000)
    begin = flux.clock.now().timestamp()

    def since_begin(moment):
        return round((moment - begin) * 1000, 3) if moment else None

    with ExitStack() as stack:
        if follows != "none":
            stack.enter_context(flux.clock.follow(processes=follows == "processes"))
        # Until the test moves the clock, a short sleep would rightly end in real time.
        flux.submit_mock(OPENING / 1000, cores_per_task=cores)
        jobs = []
        for plan in plans:
            jobs.append(submit(flux, plan, jobs, tmp_path))
        if follows != "none" and chance.random() < 0.5:
            stack.enter_context(polling_thread(chance.choice([0.25, 1]), time.time))
        if follows == "processes" and chance.random() < 0.7:
            stack.enter_context(polling_process(chance.choice([0.25, 0.5])))
        due = drive(flux, call, jobs[awaited], expected[awaited].end, last_end)
        returns = [since_begin(flux.clock.now().timestamp())]
        flux.wait_all()
        returns.append(since_begin(flux.clock.now().timestamp()))
    for job, plan, result in zip(jobs, plans, expected, strict=True):
        info = job.info()
        assert Result(since_begin(info.get("t_run")), since_begin(info["t_inactive"]), job.status) == result, plan
    assert returns == [due, max(due, last_end)], (follows, call)
