"""A thread of a stalled test does not keep pytest from exiting, and nothing else is cut short."""

from __future__ import annotations

import sys

import pytest

pytestmark = pytest.mark.slow

SOURCE = """
import atexit, gc, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
import pytest
from pytest_flux.plugin.features.stuck import forced_exit

forced_exit._GRACE_PERIOD = 0.2
atexit.register(lambda: print("saved in", threading.current_thread().name, end=""))

def collect():
    threading.Event().wait()

def finish_late():
    threading.main_thread().join()
    time.sleep(1)
    print("finished late")

def start(function, **options):
    (thread := threading.Thread(target=function, **options)).start()
    return thread

def impatient(*handlers):
    forced_exit._HANDLER_TIMEOUT = 1
    for handler in handlers:
        atexit.register(handler)

class Pool:
    def __init__(self):
        self.thread, self.cycle = start(collect), self

    def __del__(self):
        self.thread.join()

def pytest_unconfigure():
    pools.clear()
    gc.collect()

pools = []

def stubborn():
    while True:
        try:
            collect()
        except RuntimeError:
            pass

@pytest.fixture(scope="module")
def server():
    start(finish_late)

def test_first(flux_instance):
    pass

@pytest.mark.flux(stall_timeout=0.5)
def test_stalls(flux_instance, pytestconfig, {fixtures}):
    {body}
    collect()
"""
OPTIONS = ["--flux-broker=embedded", "-p", "no:randomly"]
AS_PLUGIN = "pytestconfig.pluginmanager.register(sys.modules[__name__])"


def run(pytester, body, *options, fixtures=""):
    pytester.makepyfile(test_it=SOURCE.format(body=body, fixtures=fixtures))
    result = pytester.runpytest_subprocess(*OPTIONS, *options, timeout=90)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    return result


@pytest.mark.parametrize(
    "body",
    [
        pytest.param("start(collect)", id="thread"),
        pytest.param("ThreadPoolExecutor().submit(collect)", id="pool"),
        pytest.param(f"pools.append(Pool()); {AS_PLUGIN}", id="a destructor joins it"),
        pytest.param("impatient(start(collect).join)", id="a handler hangs too"),
        pytest.param("impatient(start(collect, daemon=True).join)", id="a handler joins a daemon"),
    ],
)
def test_the_run_ends_after_the_exit_handlers(pytester, body):
    result = run(pytester, body)
    result.stderr.fnmatch_lines(
        ["*of the stalled test *::test_stalls blocks the exit*", "*test_it.py:* in collect: *"]
    )
    assert result.stdout.str().count("saved in MainThread") == 1


def test_the_handlers_have_a_time_limit(pytester):
    result = run(pytester, "start(collect); impatient(stubborn); forced_exit._HANDLER_ATTEMPTS = 1")
    result.stderr.fnmatch_lines(["*the exit handlers have not finished in time"])


def test_the_threads_of_others_may_finish(pytester):
    run(pytester, "start(collect)", fixtures="server").stdout.fnmatch_lines(["finished late", "saved in*"])


def test_the_threads_of_others_do_not_force_an_exit(pytester):
    result = run(pytester, "start(collect, daemon=True)", fixtures="server")
    result.stdout.fnmatch_lines(["finished late"])
    result.stderr.no_fnmatch_line("*blocks the exit*")


def test_a_program_that_calls_pytest_main_is_left_alone(pytester):
    pytester.makepyfile(test_it=SOURCE.format(body="start(finish_late)", fixtures=""))
    result = pytester.run(sys.executable, "-c", f"import pytest; pytest.main({OPTIONS})", timeout=90)
    assert result.ret == 0
    result.stdout.fnmatch_lines(["*1 failed*", "finished late"])


def test_the_workers_of_a_stalled_test_do_not_block_the_exit(pytester):
    pytester.makepyfile("""
        import multiprocessing, subprocess, threading, time
        from concurrent.futures import ProcessPoolExecutor

        def test_tool(flux_instance):
            multiprocessing.Process(target=time.sleep, args=[90]).start()
            ProcessPoolExecutor(1).submit(time.sleep, 90)
            threading.Thread(target=subprocess.run, args=[["sleep", "90"]]).start()
            threading.Event().wait()
    """)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-stall-timeout=2", timeout=60)
    result.assert_outcomes(failed=1)
