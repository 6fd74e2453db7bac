"""One rule for all ways of moving time: a job has one outcome, or the user is told what the clock could not see."""

from __future__ import annotations

import asyncio
import os
import subprocess
import threading
import time
from contextlib import nullcontext
from dataclasses import replace

import pytest

from pytest_flux import AsyncFluxInstance, ClockError, InstanceClock, JobTimeout, _host, start
from pytest_flux.clock.holds import WORKING, Hold
from pytest_flux.system import unpatched
from tests.clock.members import python, sees_timeouts
from tests.findings.support import avoids, produces
from tests.parity.instances import eventually
from tests.shell import PYTHON

pytest.importorskip("time_machine")

pytestmark = [pytest.mark.skipif(not sees_timeouts(), reason="needs /proc/PID/syscall")]

MODES = ("advance", "wait_all", "auto", "follow", "processes")
COMPUTE = "import time\nwhile time.process_time() < {}: pass"
POLL = 'flux submit solver; while [ -n "$(flux jobs -n)" ]; do {} 0.5; done'
SOLVE = "import subprocess; subprocess.run(['solver'], timeout=600, capture_output={})"

# The command, its status on a cluster, the modes that cannot see its wait, and what those tell the user.
JOBS = {
    "sleep": (["sleep", "inf"], "TIMEOUT", (), ""),
    "long real sleep": (["/bin/sleep", "9999"], "TIMEOUT", (), ""),
    "short real sleep": (["/bin/sleep", "0.5"], "COMPLETED", (), ""),
    "tail": (["tail", "-f", __file__], "TIMEOUT", (), ""),
    "short work": (python(COMPUTE.format(0.3)), "COMPLETED", (), ""),
    "longer work": (python(COMPUTE.format(1.5)), "COMPLETED", (), ""),
    "polled timeout": (python(SOLVE.format(False)), "FAILED", MODES[:4], "processes=True"),
    "blocking timeout": (python(SOLVE.format(True)), "FAILED", MODES[:4], "processes=True"),
    "alarm": (["/usr/bin/timeout", "600", "solver"], "FAILED", MODES, "SIGALRM"),
}


@pytest.fixture
def flux():
    with start(broker="embedded", clock="manual") as flux:
        flux.program("solver", takes="1h")
        yield flux
        flux.settings = replace(flux.settings, timeout=60)


@pytest.fixture
def told(flux, monkeypatch):
    """A function that returns the reports so far."""
    found = []
    monkeypatch.setattr(_host.current(), "report", found.append)

    def read(code="clock-jumped"):
        flux.lifecycle.findings.read()
        return list(dict.fromkeys(str(each) for each in found if each.code == code))

    return read


def outcome(flux, command, mode, timeout=50):
    flux.clock.mode = "auto" if mode == "auto" else "manual"
    with flux.clock.follow(processes=mode == "processes") if mode in MODES[3:] else nullcontext():
        job = flux.submit(command, time_limit="2h")
        try:
            if mode == "advance":
                flux.clock.advance("3h")
            elif mode == "wait_all":
                flux.wait_all(timeout)
            return job.wait(timeout=timeout).status
        except JobTimeout as error:
            return str(error)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:the clock jumps while")
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(
    "job", [each if each in ("sleep", "alarm") else pytest.param(each, marks=pytest.mark.slow) for each in JOBS]
)
@produces("clock-jumped")
@avoids("clock-jumped")
@pytest.mark.heavy
def test_each_kind_of_job_has_its_outcome_or_a_remedy_in_each_mode(flux, told, job, mode):
    command, status, blind, remedy = JOBS[job]
    if mode in blind:
        found = outcome(flux, command, mode, timeout=4)
        eventually(lambda: remedy in " ".join([found, *told()]), f"nothing was reported: {found}")
        assert "until the test moves it" not in found
    else:
        assert outcome(flux, command, mode) == status
        assert bool(told()) == (job == "long real sleep" or (mode, status) == ("auto", "TIMEOUT"))


@pytest.mark.parametrize("mode", ["advance", "wait_all", "follow", "processes"])
@pytest.mark.slow
@pytest.mark.heavy
def test_time_stands_still_for_the_function_of_a_stand_in(flux, told, mode):
    flux.program("slow", lambda _: unpatched.time.sleep(3) or {"takes": "10m"})
    assert outcome(flux, ["slow"], mode) == "COMPLETED"
    assert (flux.jobs[0].runtime.total_seconds(), told()) == (pytest.approx(600, abs=1), [])


@pytest.mark.slow
def test_advance_names_a_function_that_never_returns(flux):
    def poll(_):
        called.set()
        while called.is_set():
            time.sleep(0.05)

    called = threading.Event()
    flux.program("slow", poll)
    flux.submit(["slow"])
    called.wait(50)
    try:
        with pytest.raises(TimeoutError, match="a stand-in whose function is running"):
            InstanceClock(lambda: flux.client, 3).advance("1h")
    finally:
        called.clear()


@pytest.mark.slow
def test_a_function_that_waits_for_the_test_is_no_deadlock(flux, told):
    gate = threading.Event()
    flux.program("gated", lambda _: int(not gate.wait()))
    job = flux.submit(["gated"])
    flux.clock.advance("1h")
    gate.set()
    assert (job.wait().status, len(told())) == ("COMPLETED", 1)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_a_function_can_run_a_command_that_waits_on_the_clock(flux, told, mode):
    flux.program("wrapper", lambda _: flux.run("solver; true").returncode)
    assert (outcome(flux, ["wrapper"], mode), told()) == ("COMPLETED", [])
    assert flux.jobs[0].runtime.total_seconds() == pytest.approx(3600, abs=30)


@pytest.mark.slow
def test_a_function_can_read_from_a_process_that_sleeps(flux):
    flux.program("reader", lambda call: {"stdout": call.stdin})
    assert outcome(flux, "(sleep 1h; echo late) | reader", "advance") == "COMPLETED"


@pytest.mark.parametrize("script", ["while :; do /bin/sleep 0.05; done", "yes | cat >/dev/null", "tail -f /dev/null"])
@pytest.mark.slow
@pytest.mark.heavy
def test_grace_periods_do_not_count_against_the_timeout(flux, told, script):
    job = flux.submit(script, time_limit="1h")
    job.wait("RUN")
    InstanceClock(lambda: flux.client, 1.5).advance("2h")
    assert (job.status, len(told())) == ("TIMEOUT", 1)


@pytest.mark.slow
def test_a_link_to_our_date_works(flux, tmp_path):
    with flux.clock.follow(processes=True):
        assert flux.run('ln -s "$(command -v date)" now; ./now -u +%Y', cwd=tmp_path).stdout == "2000\n"


def test_the_table_is_visible(flux):
    assert flux.clock.holds == []
    flux.submit(["/bin/sleep", "600"])
    flux.clock.advance(0)
    [hold] = flux.clock.holds
    assert (hold.owner, hold.reason) == (
        f"process {hold.pid} (sleep 600)",
        "is waiting for a sleep or timeout in real time",
    )
    assert flux.run("flux clock holds").stdout == f"{hold}\n"


@pytest.mark.slow
def test_the_table_has_the_threads_of_the_test(flux):
    with flux.clock.follow(), (lock := threading.Lock()):
        (thread := threading.Thread(target=lock.acquire, args=[True, 50], name="idler")).start()
        time.sleep(0.3)
        assert [each.owner for each in flux.clock.holds] == ["thread 'idler'"]
    thread.join()


def test_a_story_does_not_blame_the_thread_that_asks_for_it(flux):
    job = flux.submit(["sleep", "inf"])
    job.wait("RUN")
    # This is what follow() tells the broker while the test computes.
    holds = [Hold(WORKING, os.getpid(), threading.get_native_id(), owner="the test")]
    flux.rpc("clock.look", {"driver": os.getpid(), "holds": holds})
    assert "the test is computing" in flux.rpc("clock.holds")["text"]
    assert "the test is computing" not in job.story()


@pytest.mark.slow
def test_python_joins_before_the_users_sitecustomize(flux, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("import time; print(time.gmtime().tm_year)")
    with flux.clock.follow(processes=True):
        assert flux.run(f"PYTHONPATH={tmp_path}:$PYTHONPATH {PYTHON} -c pass").stdout == "2000\n"


@pytest.mark.slow
def test_a_timeout_command_that_expires_is_reported(flux, told):
    assert outcome(flux, "timeout 10m solver", "wait_all") == "FAILED"
    [text] = told("timeout-expired")
    assert "`timeout` command after 600 s" in text


async def wait_in_a_loop(flux):
    instance = AsyncFluxInstance(flux)
    try:
        await (await instance.submit(["solver"])).output()
    finally:
        instance.close()


@pytest.mark.parametrize(
    "block",
    [
        lambda flux: flux.run("flux run solver | cat"),
        lambda flux: flux.run("sleep 1h"),
        lambda flux: flux.run(POLL.format("sleep")),
        lambda flux: flux.run(POLL.format("/bin/sleep")),
        lambda flux: flux.submit_mock("1h").wait(),
        lambda flux: asyncio.run(wait_in_a_loop(flux)),
    ],
    ids=["run", "sleep", "polls", "real polls", "job", "async"],
)
@pytest.mark.slow
@pytest.mark.heavy
def test_waiting_for_a_clock_that_nobody_moves(flux, block):
    flux.settings = replace(flux.settings, timeout=2)
    with pytest.raises(ClockError, match=r"(?s) 2 s.*clock\.follow"):
        block(flux)


@pytest.mark.parametrize(
    "command",
    [
        "sleep 4",
        "/bin/sleep 4",
        "flux run /bin/sleep 4",
        "flux run solver",
        "flux submit -t1h sleep 6; while flux jobs | grep -q sleep; do sleep 0.5; done",
    ],
)
@pytest.mark.slow
@pytest.mark.heavy
def test_waits_that_end_are_left_alone(flux, command):
    def move():
        while "solver" in command and not done.wait(0.4):
            clock.advance("6m")
        flux.lifecycle.close_connection()

    flux.submit_mock("1d", begin_time=flux.clock.now().timestamp() + 86400)
    clock, done = flux.clock, threading.Event()
    flux.settings = replace(flux.settings, timeout=2)
    (thread := threading.Thread(target=move)).start()
    try:
        assert flux.run(command).returncode == 0
    finally:
        done.set()
        thread.join()


@pytest.mark.slow
def test_an_explicit_timeout_wins(flux):
    flux.settings = replace(flux.settings, timeout=1)
    with pytest.raises(subprocess.TimeoutExpired, match="after 5"):
        flux.run("sleep 1h", timeout=5)
