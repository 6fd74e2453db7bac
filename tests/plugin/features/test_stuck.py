"""A stuck test explains itself, and fails if it has a ``stall_timeout``."""

from __future__ import annotations

import os
from textwrap import dedent

import pytest

from pytest_flux.system import process_table

pytest.importorskip("time_machine")

PRELUDE = """
import dataclasses, os, signal, subprocess, sys, threading, time
from contextlib import suppress
import pytest, pytest_flux

# If the watch fails, this ends the run.
signal.alarm(40)

def shorten(flux, seconds=0.5):
    # In a marker, the timeout would also limit the start.
    flux.settings = dataclasses.replace(flux.settings, timeout=seconds)

def spin():
    while True:
        time.sleep(60)
"""


@pytest.fixture
def run_stuck(run):
    return lambda source, *arguments: run(PRELUDE + dedent(source), *arguments)


@pytest.mark.slow
def test_the_explanation_comes_once_and_the_test_goes_on(pytester, engine):
    source = """
        def test(flux_instance):
            flux_instance.stop_queue()
            flux_instance.submit(["true"]).wait("SCHED")
            shorten(flux_instance)
            while not os.path.getsize("stderr"): time.sleep(0.1)
            time.sleep(1)
            shorten(flux_instance, 60)
        """
    pytester.makepyfile(test_it=PRELUDE + dedent(source))
    result = pytester.runpytest_subprocess(f"--flux-broker={engine}", timeout=60)
    result.assert_outcomes(passed=1)
    assert result.stderr.str().count("pytest-flux: ") == 1
    result.stderr.fnmatch_lines(
        [
            "pytest-flux: test_it.py::test seems stuck: no job has been submitted or changed state for 0.5 s",
            "*likely remedy: *flux_instance.start_queue()*",
            "*test_it.py:* in test: while not os.path.getsize*",
            "*jobs: 1 SCHED",
            "*true: SCHED, waiting because queue default is stopped*",
            "*The test goes on*stall_timeout=*",
        ]
    )


@pytest.mark.slow
def test_the_location_keeps_the_line_of_the_test(run_stuck, pytester):
    # Like flaky, this plugin runs the test from functions of its own.
    pytester.makeconftest("""
        from _pytest.runner import runtestprotocol

        def pytest_runtest_protocol(item, nextitem):
            runtestprotocol(item, nextitem=nextitem)
            return True
        """)
    source = """
        import functools

        def decorated(function):
            @functools.wraps(function)
            def wrapper(**fixtures):
                function(**fixtures)
            return wrapper

        def descend(depth):
            descend(depth - 1) if depth else spin()

        @pytest.mark.flux(stall_timeout=1)
        @decorated
        @decorated
        @decorated
        @decorated
        def test(flux_instance):
            descend(3)
        """
    result = run_stuck(source)
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*waiting at:", "* in test: descend(3)", "* in spin: time.sleep(60)"])
    result.stdout.no_fnmatch_line("* in pytest_runtest_protocol: *")


@pytest.mark.slow
def test_stall_timeout_ends_the_programs_of_the_test_only(run_stuck, pytester):
    source = """
        @pytest.fixture(scope="module")
        def server():
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
                yield process

        @pytest.mark.flux(clock="manual", stall_timeout="1s")
        def test_tool(flux_instance, server):
            flux_instance.submit_mock("2h", time_limit="1h", name="solver")
            with flux_instance.clock.follow(processes=True):
                flux_instance.run("sh -c 'echo $$ >pid; until [ -f result ]; do sleep 1h; done'; true")

        @pytest.mark.flux(stall_timeout=0.5)
        def test_waits_for_the_server(flux_instance, server):
            server.wait()

        def test_next(server):
            assert server.wait(20) == -signal.SIGKILL
        """
    result = run_stuck(source, "-p", "no:randomly")
    result.assert_outcomes(passed=1, failed=2)
    result.stdout.no_fnmatch_line("*does not respond*")
    result.stdout.fnmatch_lines(
        [
            "*for 1 s (stall_timeout)",
            "*running programs:",
            "*solver: timeout*",
            "*time limit: 1h",
            "*has moved*[hd] since*",
        ]
    )
    assert process_table.has_exited(int((pytester.path / "pid").read_text()))


@pytest.mark.slow
def test_a_stall_gives_no_advice_on_keeping_a_program(run_stuck):
    source = """
        @pytest.mark.flux(stall_timeout=0.5)
        def test(flux_instance):
            program = subprocess.Popen(["sleep", "1000"], env=flux_instance.env)
            signal.pause()
        """
    result = run_stuck(source)
    result.stdout.fnmatch_lines(["*sleep* was ended by stall_timeout*"])
    result.stdout.no_fnmatch_line("*--flux-keep-programs*")


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "sched_setaffinity"), reason="needs CPU affinity")
def test_a_killed_program_keeps_its_status_if_the_test_wakes_late(run_stuck):
    source = """
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})

        @pytest.fixture(scope="module")
        def server():
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
                yield process

        @pytest.mark.flux(stall_timeout=0.5)
        def test_waits_for_the_server(flux_instance, server):
            # On one CPU, the watch and the server now run before this thread.
            os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
            server.wait()

        def test_next(server):
            assert server.wait(20) == -signal.SIGKILL
        """
    run_stuck(source, "-p", "no:randomly").assert_outcomes(passed=1, failed=1)


WAYS = {
    "caught": "with suppress(BaseException): spin()",
    "again in the cleanup": "try: spin()\n    finally: spin()",
    "frozen time": "with __import__('freezegun').freeze_time('2001-01-01'): spin()",
    "after a fork": "os.waitpid(os.fork() or os._exit(0), 0); spin()",
    "suspended broker": "flux_instance.brokers[0].stop(); spin()",
    "no signals": "signal.signal(signal.SIGURG, signal.SIG_IGN); flux_instance.client.event_recv()",
}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.slow
def test_stall_timeout_fails_the_test(run_stuck, way):
    if way == "frozen time":
        pytest.importorskip("freezegun")
    result = run_stuck(f"def test(flux_instance):\n    {WAYS[way]}", "-o", "flux_stall_timeout=0.5")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*test_it.py::test seems stuck*", "*test_it.py:* in test: *"])


@pytest.mark.slow
def test_every_phase_and_every_kind_of_instance_is_watched(run_stuck):
    source = """
        wide = pytest_flux.flux_instance(scope="module")

        @pytest.fixture
        def before(wide): spin()

        @pytest.fixture
        def after(wide): yield; spin()

        def test_setup(before): pass
        def test_teardown(after): pass
        def test_without_an_instance(): time.sleep(1.5)

        def test_own():
            with pytest_flux.start(broker="embedded"): spin()

        @pytest.mark.flux(stall_timeout=None)
        def test_exempt(wide): time.sleep(1.5)
        """
    result = run_stuck(source, "--flux-stall-timeout=0.5", "-p", "no:randomly")
    result.assert_outcomes(passed=3, failed=1, errors=2)
    result.stdout.fnmatch_lines([f"*::test_{name} seems stuck*" for name in ("setup", "teardown", "own")])


@pytest.mark.parametrize("clock", [None, "manual"])
@pytest.mark.slow
def test_jobs_that_keep_changing_are_no_stall(run_stuck, clock):
    source = f"""
        @pytest.mark.flux(clock={clock!r}, stall_timeout=2)
        def test(flux_instance):
            for _ in range(16):
                flux_instance.submit_mock(1, urgency=0)
                time.sleep(0.2)
        """
    run_stuck(source).assert_outcomes(passed=1)


@pytest.mark.parametrize(("command", "explanations"), [("missing-solver", 1), ("true", 0)])
@pytest.mark.slow
@pytest.mark.heavy
def test_endless_retries_are_explained(pytester, engine, command, explanations):
    # The explanation ends the loop. It comes later on a busy machine, where waiting for a CPU does not count.
    patience = 30 if explanations else 5
    source = f"""
        def test(flux_instance):
            for _ in range(5):
                flux_instance.submit([{command!r}]).wait()
            shorten(flux_instance, 3)
            end = time.monotonic() + {patience}
            while time.monotonic() < end and not os.path.getsize("stderr"):
                flux_instance.submit([{command!r}]).wait(timeout=20)
                time.sleep(0.1)
            shorten(flux_instance, 60)
        """
    pytester.makepyfile(test_it=PRELUDE + dedent(source))
    result = pytester.runpytest_subprocess(f"--flux-broker={engine}", timeout=60)
    result.assert_outcomes(passed=1)
    assert result.stderr.str().count("its last 5 jobs have failed") == explanations
    if explanations:
        result.stderr.fnmatch_lines(
            ["*flux_instance.program('missing-solver')*", "*jobs: *FAILED*", "*pytest-timeout*"]
        )


@pytest.mark.slow
def test_the_jobs_of_a_nested_instance_are_progress(flux_instance_factory, engine, monkeypatch):
    from pytest_flux.plugin.features.stuck.progress import measure

    monkeypatch.setenv("FLUX_URI_RESOLVE_LOCAL", "t")
    flux = flux_instance_factory(broker=engine)
    jobid = flux.run("flux alloc --bg -n1", check=True).stdout.strip()
    before = measure(flux)
    assert before is not None
    assert measure(flux) == before
    flux.run(f"flux proxy {jobid} flux run true", check=True)
    assert measure(flux) not in (before, None)


@pytest.mark.parametrize("scope", ["function", "session"])
@pytest.mark.slow
def test_ctrl_c_prints_the_explanation(pytester, scope):
    source = """
        @pytest.mark.flux(clock="manual", broker="embedded")
        def test(flux_instance):
            flux_instance.submit_mock("9h")
            with flux_instance.clock.follow():
                time.sleep(7200)
                raise KeyboardInterrupt
        """
    pytester.makepyfile(PRELUDE + dedent(source))
    result = pytester.runpytest_subprocess(f"--flux-scope={scope}")
    assert result.ret == pytest.ExitCode.INTERRUPTED
    result.stderr.fnmatch_lines(
        [
            "*::test was interrupted",
            "*in test: raise Keyboard*",
            "*jobs: 1 RUN",
            "*has moved 2h*due in 7h",
            "*holds: *",
        ]
    )
    result.stderr.no_fnmatch_line("*nothing is moving*")


@pytest.mark.slow
def test_the_report_includes_the_jumps_that_the_instance_has_not_seen(run_stuck):
    source = """
        @pytest.mark.flux(clock="manual", stall_timeout=0.5)
        def test(flux_instance):
            flux_instance.submit(["false"]).wait()
            with flux_instance.clock.follow(): spin()
        """
    run_stuck(source).stdout.fnmatch_lines(["*job-failed*", "*1 FAILED", "*has moved *d since*"])


@pytest.mark.skipif(not process_table.has_proc(), reason="needs /proc")
def test_a_fork_sees_no_thread_of_ours(run_stuck):
    source = """
        counts = []
        threads = len(os.listdir("/proc/self/task"))

        def test(flux_instance):
            assert len(os.listdir("/proc/self/task")) > threads
            os.register_at_fork(after_in_parent=lambda: counts.append(len(os.listdir("/proc/self/task"))))
            os.waitpid(os.fork() or os._exit(0), 0)
            assert (counts, sys.getprofile()) == ([threads], None)
        """
    run_stuck(source).assert_outcomes(passed=1)


PAUSE = """
import os, pdb, sys, time
class Prompt(pdb.Pdb):
    def cmdloop(self):
        os.system("/bin/sleep 4")
def pause(*_):
    debugger = Prompt(readrc=False, nosigint=True)
    debugger.reset()
    debugger.interaction(sys._getframe(), None)
"""
PAUSES = {
    "test": "pause()",
    "tool": "with clock.follow(processes=True): flux.run([sys.executable, '-c', TOOL], check=True)",
    "stand-in under follow()": "with clock.follow(): assert flux.submit(['solver']).wait()",
    "stand-in under run_until()": "job = flux.submit(['solver']); clock.run_until(lambda: job.state == 'INACTIVE')",
    "stand-in under advance()": "job = flux.submit(['solver']); clock.advance(0.001); assert job.wait()",
}


@pytest.mark.parametrize("place", PAUSES)
@pytest.mark.slow
@pytest.mark.heavy
def test_a_debugger_suspends_the_watch_and_the_clock(run_stuck, pytester, place):
    pytester.makepyfile(pausing=PAUSE)
    source = f"""
        from pausing import pause
        TOOL = "import pausing; pausing.pause()"

        @pytest.mark.flux(clock="manual", stall_timeout=3)
        def test(flux_instance):
            flux = flux_instance
            flux.program("solver", pause)
            shorten(flux, 3)
            clock = flux.clock
            start = clock.now()
            {PAUSES[place]}
            assert (clock.now() - start).total_seconds() < 0.1
            shorten(flux, 60)
        """
    run_stuck(source).assert_outcomes(passed=1)


@pytest.mark.slow
def test_an_invalid_stall_timeout(run_stuck):
    result = run_stuck("@pytest.mark.flux(stall_timeout='00:02:00')\ndef test(flux_instance): pass")
    result.assert_outcomes(errors=1)
    result.stdout.fnmatch_lines(["*stall_timeout='00:02:00': expected seconds*did you mean '2m'?"])
