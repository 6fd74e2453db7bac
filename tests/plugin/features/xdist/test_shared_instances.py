"""Several workers: instances of their own, or one for all."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable

import pytest

from tests.plugin.conftest import Run

xdist = pytest.importorskip("xdist", reason="pytest-xdist is not installed")

CONFTEST = """
import pytest, pytest_flux

flux = pytest_flux.flux_instance(size=2, shared=True)

def pytest_flux_instance_stopped(instance): pass
"""
NOTE_REPORTS = """
def pytest_runtest_logreport(report):
    # Only the controller's reports have a node.
    if hasattr(report, "node"):
        open(f"seen-{report.nodeid.partition('::')[2]}", "w").close()
"""


@pytest.mark.slow
def test_each_worker_has_its_own_session_instance(run: Run, pytester: pytest.Pytester) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.parametrize("number", range(4))
        def test(flux_instance, number):
            open(f"uri{number}", "w").write(flux_instance.uri)
        """,
        "-n2",
        "--flux-scope=session",
    )
    result.assert_outcomes(passed=4)
    assert len({path.read_text() for path in pytester.path.glob("uri*")}) in (1, 2)


# pytest-xdist before 3.2 does not know it.
WORKSTEAL = [] if xdist.__version__.startswith("2.") else ["worksteal"]
RARE = [
    pytest.param(mode, marks=pytest.mark.slow) for mode in ("loadfile", "loadgroup", "loadscope", "each", *WORKSTEAL)
]


@pytest.mark.slow
@pytest.mark.parametrize("dist", ["load", *RARE])
def test_all_workers_use_one_shared_instance(run: Run, pytester: pytest.Pytester, dist: str) -> None:
    pytester.makeconftest(CONFTEST)
    result = run(
        """
        import pytest

        @pytest.mark.parametrize("number", range(8))
        def test(flux, number):
            flux.kvs.put(f"test.{number}", "1")
            open(f"uri{number}", "w").write(flux.uri + " " + flux.getattr("broker.pid"))
        """,
        "-n2",
        f"--dist={dist}",
    )
    result.assert_outcomes(passed=8 * (2 if dist == "each" else 1))
    (instance,) = {path.read_text() for path in pytester.path.glob("uri*")}
    uri, pid = instance.split()
    assert not os.path.exists(os.path.dirname(uri.removeprefix("local://")))
    assert not os.path.exists(f"/proc/{pid}")


@pytest.mark.slow
def test_a_shared_instance_that_has_exited_is_replaced(run: Run) -> None:
    result = run(
        """
        import time

        def test_culprit(flux_instance):
            flux_instance.brokers[0].kill()
            while not flux_instance.lifecycle.has_ended:
                time.sleep(0.01)

        def test_next(flux_instance): flux_instance.kvs.put("a", "1")
        def test_last(flux_instance): assert flux_instance.kvs.get("a") == b"1"
        """,
        "-n1",
        "--flux-shared",
    )
    result.assert_outcomes(passed=3)


def test_without_workers_shared_is_a_session(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST)
    run("def test_a(flux): flux.a = 1\ndef test_b(flux): assert flux.a\n").assert_outcomes(passed=2)


@pytest.mark.slow
def test_failures_of_workers_have_logs_and_culprits(run: Run, pytester: pytest.Pytester) -> None:
    result = run(
        """
        def test_fails(flux_instance):
            assert False

        def test_leaks(flux_instance):
            flux_instance.kvs.put("left", "1")
        """,
        "-n1",
        "--flux-scope=module",
    )
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*flux: broker (flux_instance)*"])
    result.stdout.fnmatch_lines(["test_it.py::test_leaks: flux_instance: KVS key left"])


@pytest.mark.slow
def test_late_errors_of_workers(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc3_path": "exit 7"})
        def test_culprit(flux_instance): pass

        def test_innocent(flux_instance): pass
        """,
        "-n1",
    )
    result.assert_outcomes(passed=2, errors=1)
    result.stdout.fnmatch_lines(["_* teardown *test_culprit*"])


@pytest.mark.slow
def test_late_errors_of_instances_that_make_room_for_others(run: Run) -> None:
    result = run(
        """
        import pytest

        @pytest.mark.flux(attrs={"broker.rc3_path": "exit 7"})
        def test_culprit(flux_instance): pass

        def test_innocent(flux_instance): pass
        def test_last(): pass
        """,
        "-n1",
        "--flux-scope=session",
        "--flux-max-instances=1",
    )
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["_* teardown *test_culprit*", "InstanceError: *exit code 7"])


@pytest.mark.slow
def test_workers_that_are_killed(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeconftest(CONFTEST + NOTE_REPORTS)
    culprits = sorted(random.sample(range(200), 5))
    source = """
        import os, pytest, signal, threading, time

        @pytest.mark.parametrize("number", range(200))
        def test(flux, number):
            if number in CULPRITS:
                # pytest-xdist crashes if it answers the end of the previous test after the worker has died.
                while not os.path.exists(f"seen-test[{number}]"):
                    time.sleep(0.01)
                # At any moment of what follows, or after it.
                threading.Timer(number / 5000, os.kill, (os.getpid(), signal.SIGKILL)).start()
            flux.kvs.put(f"test.{number}", str(number))
            assert flux.kvs.get(f"test.{number}") == str(number).encode()
            with open(f"pid{number}", "w") as file:
                file.write(flux.getattr("broker.pid"))
            if number in CULPRITS:
                threading.Event().wait()
    """
    result = run(source.replace("CULPRITS", str(culprits)), "-n8", "--max-worker-restart=20")
    outcomes = result.parseoutcomes()
    assert (outcomes["passed"], outcomes["failed"]) == (195, 5), f"killed in {culprits}"
    for culprit in culprits:
        result.stdout.fnmatch_lines([f"FAILED test_it.py::test[[]{culprit}]*"])
    (pid,) = {path.read_text() for path in pytester.path.glob("pid*")} - {""}
    assert not os.path.exists(f"/proc/{pid}")


@pytest.mark.slow
def test_looponfail_starts_a_new_instance_for_each_run(pytester: pytest.Pytester) -> None:
    source = 'def test(flux_instance): open("uris", "a").write(flux_instance.uri + "\\n"); assert RESULT\n'
    module = pytester.makepyfile(test_it=source.replace("RESULT", "False"))
    arguments = ["--looponfail", "--flux-broker=embedded", "--flux-scope=session", "-p", "no:cacheprovider"]
    process = pytester.popen([sys.executable, "-m", "pytest", *arguments], stdin=subprocess.DEVNULL)
    try:
        uris = pytester.path / "uris"
        wait_until(lambda: uris.exists() and uris.read_text().count("\n") == 1)
        # Not seen if it comes before the watching has begun, or with the same size in the same second: hence another.
        for attempt in range(100):
            module.write_text(source.replace("RESULT", f"True  # {'!' * attempt}"))
            if wait_until(lambda: uris.read_text().count("\n") >= 2, seconds=2):
                break
        process.send_signal(signal.SIGINT)
    finally:
        process.communicate(timeout=30)
    seen = uris.read_text().split()
    assert len(set(seen)) == len(seen) >= 2


def wait_until(is_so: Callable[[], bool], seconds: float = 30.0) -> bool:
    """Look again and again: files tell nobody."""
    deadline = time.monotonic() + seconds
    while not is_so() and time.monotonic() < deadline:
        time.sleep(0.05)
    return is_so()


@pytest.mark.slow
def test_workers_do_not_move_the_time_of_others(run: Run) -> None:
    """Each xdist worker's manual clock advances independently, even with ``--flux-shared``."""
    source = """
        import pytest

        @pytest.mark.parametrize("number", range(8))
        @pytest.mark.flux(clock="manual")
        def test_advance(flux_instance, number):
            begin = flux_instance.clock.now()
            flux_instance.submit_mock("10m").wait_event("start")
            assert (flux_instance.clock.advance("1h") - begin).total_seconds() == 3600
        """
    run(source, "-n2", "--flux-shared").assert_outcomes(passed=8)
