"""What a stalled test leaves behind is ended if it blocks the run, and only then."""

import pytest

pytestmark = pytest.mark.slow

SOURCE = """
import multiprocessing, signal, subprocess, threading, time
from concurrent.futures import ProcessPoolExecutor
import pytest
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.plugin.features.stuck import leftovers

leftovers._SLOW_SHUTDOWN = 0
fork = multiprocessing.get_context("fork")
programs = {{}}

@pytest.fixture(scope="session")
def executor():
    with ProcessPoolExecutor(2, fork) as executor:
        executor.submit(int).result()
        yield executor
        healthy = executor.submit(time.sleep, 1.5)
    healthy.result()

@pytest.fixture(scope="session")
def others():
    with ProcessPoolExecutor(1, fork) as bystander, fork.Pool(1) as pool:
        yield bystander, pool
        pool.close()
        pool.join()
        assert programs["stuck"].wait() == -signal.SIGKILL
        with pytest.raises(subprocess.TimeoutExpired):
            programs["server"].wait(1.5)
        programs["server"].communicate()
        healthy = bystander.submit(time.sleep, 1.5)
    healthy.result()

def use(bystander, pool):
    bystander.submit(int).result()
    pool.apply_async(time.sleep, [90])
    # With the instance in their environment, the stall itself would end them.
    programs["stuck"] = subprocess.Popen(["sleep", "90"], env=outside_blocks())
    programs["server"] = subprocess.Popen(["cat"], stdin=subprocess.PIPE, env=outside_blocks())

@pytest.mark.flux(stall_timeout=1)
def test_stalls({fixture}, flux_instance):
    {body}
    threading.Event().wait()

def test_next(): pass
"""


def run(pytester, fixture, body, *options):
    pytester.makepyfile(test_it=SOURCE.format(fixture=fixture, body=body))
    return pytester.runpytest_subprocess("--flux-broker=embedded", "-p", "no:randomly", *options, timeout=60)


def test_an_executor_is_ended_after_its_healthy_tasks(pytester):
    result = run(pytester, "executor", "executor.submit(time.sleep, 90).result()", "-x")
    result.assert_outcomes(failed=1)
    result.stderr.fnmatch_lines(["*::test_stalls seems stuck*"])
    result.stdout.fnmatch_lines(["*process * blocking the run after *::test_stalls *"])


def test_only_the_leftovers_that_block_a_teardown_are_ended(pytester):
    result = run(pytester, "others", "use(*others)")
    result.assert_outcomes(failed=1, passed=1)
    assert result.stdout.str().count("was blocking the run") == 2
