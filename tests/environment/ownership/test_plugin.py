"""What a teardown and a stall end and report. ``tests/combinations`` has the common bystanders."""

import os
import re
from textwrap import dedent

import pytest

from tests.findings.support import avoids, produces

PRELUDE = """
import asyncio, concurrent.futures, multiprocessing, os, signal, subprocess, sys, threading, time
import pytest, pytest_flux
from pytest_flux.plugin import activation
from pytest_flux.system.process_table import has_exited

# If a wait is not ended, this ends the run.
signal.alarm(100)
seen = {}

def start(name, env=None):
    seen[name] = subprocess.Popen([name, "-c", "read line"], executable="sh", stdin=subprocess.PIPE, env=env)
    return seen[name]

def running():
    return {name for name, process in seen.items() if not has_exited(process.pid)}

@pytest.fixture
def stall(pytestconfig):
    from pytest_flux.plugin.features.stuck.hooks import StuckTests

    # In a marker, the timeout would also limit the preparations.
    return lambda: setattr(activation.find(pytestconfig, StuckTests)._watch, "_stall_timeout", 0.4)
"""


@pytest.fixture
def run(pytester, run_pytest):
    def run(source, *arguments):
        pytester.makepyfile(test_it=PRELUDE + dedent(source))
        return run_pytest("--flux-broker=embedded", "-p", "no:randomly", "--flux-stall-timeout=60", *arguments)

    return run


def ended(result):
    """The test and the name of each program in the terminal summary."""
    summary = result.stdout.str().partition("= flux: programs that were ended")[2].partition("\n=")[0]
    return sorted(re.findall(r"^test_it.py::test_(\w+).*process \d+ \((\w+)", summary, re.MULTILINE))


@produces("program-ended")
@avoids("program-ended")
@pytest.mark.slow
@pytest.mark.parametrize("keeps", [False, True])
def test_only_the_programs_of_the_test_are_ended_and_named(run, keeps):
    source = f"""
        @pytest.fixture(scope="session")
        def server():
            with start("server"):
                yield

        def test_kill(flux_instance, request):
            with flux_instance.environ():
                request.getfixturevalue("server")
                seen["worker"] = multiprocessing.get_context("spawn").Process(target=signal.pause, daemon=True)
                seen["worker"].start()
                start("killed")
            flux_instance.kill()
            assert "killed" in running()

        def test_pass(flux_instance):
            with flux_instance.environ():
                start("left")
                start("finished").communicate()

        def test_stall(flux_instance, stall):
            plain = start("plain", env={{}})
            with flux_instance.environ():
                start("stalled")
            stall()
            while plain.poll() is None:
                time.sleep(0.001)

        def test_afterwards():
            assert running() == {{"server", "worker", "plain", *["killed", "left", "stalled"] * {keeps}}}
    """
    result = run(source, "-o", f"flux_keep_programs={keeps}")
    result.assert_outcomes(passed=3, failed=1)
    assert ended(result) == ([] if keeps else [("kill", "killed"), ("pass", "left"), ("stall", "stalled")])
    assert ("--flux-keep-programs" in result.stdout.str()) != keeps


@pytest.mark.slow
@pytest.mark.skipif(not os.path.exists("/proc/self/syscall"), reason="needs to see system calls")
def test_a_stall_kills_the_programs_that_the_test_waits_for(run):
    source = """
        fork = multiprocessing.get_context("fork")

        @pytest.fixture(autouse=True)
        def instance(flux_instance): pass

        def test_system(stall):
            stall(); os.system("exec sleep 100")

        def test_run(flux_instance, stall):
            stall(); flux_instance.run("sleep 100; true")

        def test_read(stall):
            start("other")
            with subprocess.Popen(["sleep", "100"], stdout=subprocess.PIPE) as process:
                stall(); process.stdout.read()

        def test_thread(stall):
            (thread := threading.Thread(target=start("thread").wait)).start()
            stall(); thread.join()

        def test_future(stall):
            with concurrent.futures.ThreadPoolExecutor() as pool:
                future = pool.submit(start("future").wait)
                stall(); future.result()

        def test_asyncio(stall):
            async def main():
                process = await asyncio.create_subprocess_exec("sleep", "100")
                stall(); await process.wait()
            asyncio.run(main())

        def test_join(stall):
            (process := fork.Process(target=signal.pause)).start()
            stall(); process.join()

        def test_shutdown(stall):
            with concurrent.futures.ProcessPoolExecutor(1, fork) as pool:
                pool.submit(signal.pause)
                stall()

        def test_afterwards():
            assert running() == {"other"}
    """
    result = run(source, "--flux-keep-programs")
    result.assert_outcomes(passed=1, failed=8)
    assert [test for test, _ in ended(result)] == "asyncio future join read run shutdown system thread".split()


@pytest.mark.slow
def test_the_daemons_of_the_clock_are_named(run):
    source = """
        def leave_daemon(flux):
            with flux.clock.follow(processes=True):
                return int(flux.run("tail -f /dev/null >/dev/null 2>&1 & echo $!").stdout)

        def test_fixture(flux_instance_factory):
            leave_daemon(flux_instance_factory(clock="manual"))

        def test_start():
            with pytest_flux.start(clock="manual") as flux:
                pid = leave_daemon(flux)
                if pytest_flux.system.process_table.parent_of(pid) != 1:
                    os.kill(pid, signal.SIGKILL)
                    pytest.skip("a subreaper adopts our orphans")
    """
    result = run(source)
    assert result.ret == pytest.ExitCode.OK
    assert [test for test, _ in ended(result)] == ["fixture", "start"][: result.parseoutcomes()["passed"]]
