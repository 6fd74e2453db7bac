"""The time that a test loses to other programs does not count towards its ``stall_timeout``."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pytest_flux.system.load import Sample, Thread, take_sample
from pytest_flux.system.process_table import has_proc

pytestmark = pytest.mark.skipif(
    not (has_proc() and Path("/proc/self/schedstat").exists()), reason="needs the scheduler's counters"
)

IDLE = Thread(0.0, 0.0, is_runnable=True, cpus={0})


@pytest.mark.parametrize(
    ("ran", "waited", "busy", "own", "is_new", "lost"),
    [
        pytest.param(1.0, 0.0, (1, 1), (1.0, 0), False, 0.0, id="has its CPU"),
        pytest.param(0.1, 0.9, (1, 0), (0.1, 0), False, 0.9, id="behind others"),
        pytest.param(0.1, 0.9, (1, 1), (0.1, 1), False, 0.9, id="the test also uses another CPU"),
        pytest.param(0.1, 0.9, (1, 0), (1.0, 0), False, 0.0, id="behind the test"),
        pytest.param(0.1, 0.9, (1, 1), (1.0, 0), False, 0.0, id="behind the test, others use another CPU"),
        pytest.param(0.1, 0.9, (1, 0), (0.9, 0), False, 0.0, id="rounding"),
        pytest.param(0.1, 0.9, (1, 0), (0.5, 0), False, 0.5, id="behind both"),
        pytest.param(0.1, 0.9, (0.1, 0), (0.1, 0), False, 0.0, id="its own quota"),
        pytest.param(0.0, 0.0, (1, 0), (0.0, 0), False, 1.0, id="still in its wait"),
        pytest.param(0.01, 0.09, (1, 0), (0.1, 0), True, 0.9, id="one of many short commands"),
    ],
)
def test_time_lost_to_load_is_computed_from_two_samples(ran, waited, busy, own, is_new, lost):
    before = Sample(0.0, {0: 0.0, 1: 0.0}, {}, {} if is_new else {7: IDLE})
    thread = IDLE._replace(ran=ran, waited=waited)
    after = Sample(1.0, dict(enumerate(busy)), {7: (0, own[0]), 8: (1, own[1])}, {7: thread})
    assert after.lost_since(before) == pytest.approx(lost)


def test_a_server_of_a_fixture_counts_only_while_it_holds_the_clock():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as server:
        pid = server.pid
        samples = take_sample([], []), take_sample([], [pid]), take_sample([pid], [pid])
    assert [(pid in each.own, pid in each.threads) for each in samples] == [(True, True), (True, False), (True, True)]


STARVED = """
import subprocess, sys, pytest
from pytest_flux.plugin.features.stuck import watch

watch._MOST_STALL_TIMEOUTS = {limit}
TOOL = '''
import os, time
os.sched_setaffinity(0, [{cpu}])
os.nice(10)
os.write(os.open("go", os.O_WRONLY), b"x")
end = time.monotonic() + {seconds}
while time.monotonic() < end: pass
os._exit(0)
'''

@pytest.mark.flux(clock="manual", stall_timeout=1.5)
def test(flux_instance):
    with flux_instance.clock.follow():
        subprocess.run([sys.executable, "-IS", "-c", TOOL], check=True)
"""


@pytest.fixture
def run_starved(pytester, run):
    """Run a tool on a CPU that a program outside the inner session uses."""
    cpu = max(os.sched_getaffinity(0))
    os.mkfifo(pytester.path / "go")
    code = f"import os; os.sched_setaffinity(0, [{cpu}]); open('go').read(1)\nwhile True: pass"
    with subprocess.Popen([sys.executable, "-IS", "-c", code], cwd=pytester.path) as rival:
        yield lambda **values: run(STARVED.format(cpu=cpu, **values))
        rival.kill()


@pytest.mark.slow
def test_a_starved_tool_is_not_stuck(run_starved):
    run_starved(seconds=3, limit=10).assert_outcomes(passed=1)


@pytest.mark.slow
def test_at_the_limit_the_report_blames_the_machine(run_starved):
    result = run_starved(seconds=60, limit=2)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        ["*the machine is overloaded: *limit of 2 times stall_timeout", "*raise stall_timeout"]
    )
