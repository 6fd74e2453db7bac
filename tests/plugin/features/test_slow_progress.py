"""A test whose virtual clock is on its way to the next event of a job is slow, not stuck."""

from __future__ import annotations

import math
import subprocess
import sys
import time

import pytest

from pytest_flux.client.waiting import real_time
from pytest_flux.plugin.features.stuck.progress import Progress, measure

pytest.importorskip("time_machine")

SITE = {"fake-resources": {"nnodes": 2, "cores-per-node": 1}}
pytestmark = pytest.mark.flux(broker="embedded", clock="manual", conf=SITE)


@pytest.mark.parametrize(
    ("now", "woken", "due", "expected"),
    [
        pytest.param(160, 0, 1e6, True, id="jumps towards an event"),
        pytest.param(160, 130, math.inf, True, id="between two steps"),
        pytest.param(101, 0, 300, True, id="real speed, will arrive"),
        pytest.param(101, 0, 3600, False, id="real speed, will not arrive"),
        pytest.param(160, 100, math.inf, False, id="nothing due"),
        pytest.param(100, 0, 100, False, id="stands still"),
    ],
)
def test_which_advances_of_the_clock_count_as_progress(now, woken, due, expected):
    assert Progress(0, now, woken, due).has_advanced(Progress(0, 100), elapsed=1, left=600) == expected


def advances(flux):
    """Whether a minute of polling counts as progress."""
    looks = []
    for _ in range(2):
        for _ in range(3):
            time.sleep(20)
        with real_time:
            looks.append(measure(flux))
    before, after = looks
    assert after.jobs == before.jobs
    return after.has_advanced(before, elapsed=1, left=0)


def python(source):
    return [sys.executable, "-c", f"import signal, time\n{source}"]


DUE = {
    "mock": lambda flux: flux.submit_mock("1h"),
    "time limit": lambda flux: flux.submit("sleep inf", time_limit="1h"),
    "begin time": lambda flux: flux.run("flux submit --begin-time=+1h true", check=True),
    "stand-in": lambda flux: flux.submit([flux.program("solver", takes="1h").path]),
    "steps": lambda flux: flux.submit("sleep 90; sleep 1h"),
    "last step": lambda flux: flux.submit("sleep 90; sleep inf"),
    "Python": lambda flux: flux.submit(python("time.sleep(3600)")),
    "last step in Python": lambda flux: flux.submit(python("time.sleep(90); signal.pause()")),
    "batch script": lambda flux: flux.run("flux batch -n1 --output=none --wrap sleep 1h", check=True),
    "nested job": lambda flux: flux.run("flux batch -n1 --output=none --wrap flux run -t1h sleep inf", check=True),
    "behind another user": lambda flux: (flux.other_users.submit("1h", nodes=2), flux.submit_mock("1h")),
}


@pytest.mark.parametrize("job", [pytest.param(each, marks=[pytest.mark.slow] * (each != "mock")) for each in DUE])
def test_approaching_the_event_of_a_job_is_progress(flux_instance, job):
    with flux_instance.clock.follow(processes=True):
        DUE[job](flux_instance)
        assert advances(flux_instance)


@pytest.mark.slow
def test_a_prolog_is_part_of_its_job(flux_instance_factory, tmp_path):
    (site := tmp_path / "site.toml").write_text("""
        resource.config = [{hosts = "node1", cores = "0"}]
        job-manager.plugins = [{load = "perilog.so"}]
        job-manager.prolog.command = ["/missing/prolog"]
        pytest-flux.prolog = "10m"
        """)
    flux = flux_instance_factory(broker="embedded", clock="manual", cluster=site, conf={})
    with flux.clock.follow():
        flux.submit_mock("1s")
        assert advances(flux)


@pytest.mark.slow
def test_other_timers_are_no_progress(flux_instance):
    flux_instance.run("flux cron interval 1h true", check=True)
    flux_instance.other_users.submit("1h")
    flux_instance.submit_mock("1h", urgency=0)
    flux_instance.submit("sleep inf")
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        loops = ["sh", "-c", "sleep 90; sleep 90"], python("time.sleep(90); time.sleep(90)")
        with subprocess.Popen(loops[0]), subprocess.Popen(loops[1]):
            assert not advances(flux_instance)


@pytest.mark.slow
def test_the_lease_of_a_program_with_its_own_driver_is_seen(flux_instance):
    loop = python("for _ in range(100): time.sleep(1)\nprint(time.time(), flush=True); open(0).read()")
    command = ["flux", "clock", "follow", *loop]
    with subprocess.Popen(command, env=flux_instance.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as tool:
        assert float(tool.stdout.readline()) <= measure(flux_instance).now


POLLING = """
import dataclasses, time, pytest
from pytest_flux.plugin.features.stuck.watch import _IS_EXPLAINED

@pytest.mark.flux(clock="manual", stall_timeout=3)
def test(flux_instance, request):
    flux_instance.submit_mock("9000d")
    with flux_instance.clock.follow():
        flux_instance.settings = dataclasses.replace(flux_instance.settings, timeout=4)
        while _IS_EXPLAINED not in request.node.stash:
            time.sleep(1)
"""


@pytest.mark.slow
@pytest.mark.heavy
def test_a_slow_test_is_explained_and_passes(pytester):
    # The explanation competes with the loop for the GIL, so there is no telling how long it takes.
    pytester.makepyfile(POLLING)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", timeout=120)
    result.assert_outcomes(passed=1)
    result.stderr.fnmatch_lines(["*clock-crawls*", "*goes on while virtual time approaches*fails after 30 s*"])
