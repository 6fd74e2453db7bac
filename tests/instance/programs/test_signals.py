"""Stand-ins that react to signals."""

from __future__ import annotations

import signal
import subprocess
import threading
import time
from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux.protocol import release_policy

SAVE = {"takes": "3m", "writes": {"state": "saved"}, "stdout": "saved\n", "status": 75}
SAVE_AND_RESUME = {"takes": "3m", "stdout": "saved\n", "resume": True}

CHAIN = """\
#!/bin/sh
if [ -f state ]; then exec flux run -n2 solver --restart; fi
flux run -n2 -t1m --signal=USR1@55s solver
[ $? -eq 75 ] && flux --parent batch -n2 --dependency="afterok:$(flux getattr jobid)" job.sh
"""


@pytest.fixture
def flux(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual", cores=4) as flux:
        yield flux


def minutes(job):
    return job.runtime / timedelta(minutes=1)


@pytest.mark.slow
@pytest.mark.since(release_policy.FULLY_TESTED)
def test_a_script_checkpoints_and_resubmits_itself(engine, tmp_path):
    (tmp_path / "job.sh").write_text(CHAIN)
    with pytest_flux.start(broker=engine, cores=2, timeout=120) as flux:
        save = {"USR1": {**SAVE, "takes": 0.2}}
        solver = flux.program("solver", takes=["1h", 0], stdout="done\n", on_signal=save)
        flux.run("flux batch -n2 job.sh", cwd=tmp_path, check=True)
        first, second = flux.wait_all()
        assert (first.status, second.status) == ("COMPLETED", "COMPLETED")
        assert first.output().stdout.count(b"saved\n") == 1
        assert (second.output().stdout, (tmp_path / "state").read_text()) == (b"done\n", "saved")
        assert [(call.argv[1:], call.job.returncode) for call in solver.calls] == [([], 75), (["--restart"], 0)]


@pytest.mark.slow
@pytest.mark.parametrize("clock", ["manual", "auto"])
@pytest.mark.parametrize(
    ("reaction", "takes", "expected"),
    [
        (SAVE, "10h", ("FAILED", 58, "saved\n")),
        (SAVE, "50m", ("COMPLETED", 50, "done\n")),
        ({**SAVE, "takes": "6m"}, "10h", ("TIMEOUT", 60, "")),
        (SAVE_AND_RESUME, "56m", ("COMPLETED", 59, "saved\ndone\n")),
        (SAVE_AND_RESUME, "58m", ("TIMEOUT", 60, "saved\n")),
    ],
)
def test_a_warning_before_the_time_limit(clock, reaction, takes, expected, tmp_path):
    conf = {"fake-resources": {"nnodes": 1000, "cores-per-node": 8}}
    with pytest_flux.start(broker="embedded", clock=clock, conf=conf) as flux:
        flux.program("solver", takes=takes, stdout="done\n", on_signal={"USR1": reaction})
        flux.run("flux submit -N1000 -n8000 -t1h --signal=USR1@5m solver", cwd=tmp_path, check=True)
        [job] = flux.wait_all()
        assert (job.status, round(minutes(job)), job.output(text=True).stdout) == expected


def test_a_warning_at_the_end_of_the_run_comes_first(flux):
    flux.program("solver", takes="55m", on_signal={"USR1": SAVE})
    flux.run("flux submit -t1h --signal=USR1@5m solver", check=True)
    [job] = flux.wait_all()
    assert (job.returncode, minutes(job)) == (75, 58)


def test_further_signals_are_ignored_during_a_reaction_but_not_after_it(flux):
    flux.program("solver", takes="1h", on_signal={signal.SIGUSR1: SAVE_AND_RESUME})
    job = flux.submit(["solver"], num_tasks=2)
    for pause in ("10m", "1m", "10m"):
        flux.clock.advance(pause)
        job.kill("USR1")
    flux.wait_all()
    assert (job.returncode, minutes(job), job.output().stdout) == (0, 66, b"saved\nsaved\n")


@pytest.mark.parametrize(("name", "expected"), [("USR2", (0, 64)), ("HUP", (3, 11)), ("TERM", (143, 11))])
def test_another_signal_interrupts_a_reaction(flux, name, expected):
    reactions = {"USR1": SAVE_AND_RESUME, "USR2": {"takes": "1m", "resume": True}, "HUP": {"status": 3}}
    flux.program("solver", takes="1h", on_signal=reactions)
    job = flux.submit(["solver"])
    for pause, sent in (("10m", "USR1"), ("1m", name)):
        flux.clock.advance(pause)
        job.kill(sent)
    flux.wait_all()
    assert (job.wait().exit_code, minutes(job)) == expected


def test_a_signal_right_after_the_start_and_death_by_that_signal(flux):
    flux.program("solver", takes="1h", on_signal={"TERM": {"stderr": "bye", "status": -signal.SIGTERM}})
    job = flux.submit(["solver"], num_tasks=4)
    job.kill()
    assert (job.wait().exit_code, job.output().stderr) == (143, b"bye")


def test_a_rank_has_its_own_reaction(flux):
    own = {"USR1": {"takes": "190s", "stdout": "late\n", "status": 75}}
    flux.program("solver", takes="1h", on_signal={"USR1": SAVE}, ranks={0: {"on_signal": own}})
    job = flux.submit(["solver"], num_tasks=3)
    job.kill("USR1")
    flux.wait_all()
    assert (job.returncode, job.runtime.seconds, job.output().stdout) == (75, 190, b"saved\nlate\n")


@pytest.mark.slow
@pytest.mark.parametrize("name", ["USR1", "INT"])
def test_a_background_process_of_a_script(flux, name):
    """The shell starts it with SIGINT ignored."""
    flux.program("solver", lambda _: {"takes": "1h", "on_signal": {name: SAVE}})
    job = flux.submit(f"solver & sleep 600; kill -{name} $!; wait $!")
    flux.wait_all()
    assert (job.returncode, minutes(job), job.output().stdout) == (75, 13, b"saved\n")


@pytest.mark.slow
@pytest.mark.parametrize(("takes", "kill_timeout", "is_saved"), [(0.2, "1m", True), ("1m", "0.3s", False)])
def test_the_reaction_of_a_canceled_job_takes_real_time(takes, kill_timeout, is_saved, tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual", conf={"exec": {"kill-timeout": kill_timeout}}) as flux:
        flux.program("solver", takes="1h", on_signal={"TERM": {**SAVE, "takes": takes}})
        job = flux.submit(["solver"], cwd=tmp_path)
        flux.clock.advance("1m")
        job.cancel()
        assert (job.wait().status, (tmp_path / "state").exists()) == ("CANCELED", is_saved)


@pytest.mark.slow
def test_other_reactions_wait_for_the_clock(flux):
    flux.program("solver", takes="1h", on_signal={"USR1": {"takes": 0.1}})
    job = flux.submit(["solver"])
    job.kill("USR1")
    flux.clock.advance(0)
    time.sleep(1)
    assert job.state == "RUN"
    flux.wait_all()
    assert job.runtime.total_seconds() == pytest.approx(0.1, abs=0.001)


@pytest.mark.slow
@pytest.mark.parametrize("is_returned", [False, True], ids=["keyword", "result"])
def test_a_signal_during_the_function_waits_for_the_reaction(is_returned):
    started, sent = threading.Event(), threading.Event()
    how = {"takes": 0.5, "stdout": "done", "on_signal": {"USR1": {"takes": 0.5, "stdout": "saved ", "resume": True}}}

    def function(_):
        started.set()
        sent.wait(60)
        return how if is_returned else None

    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver", function, **({} if is_returned else how))
        with subprocess.Popen(["solver"], stdout=subprocess.PIPE) as process:
            assert started.wait(60)
            process.send_signal(signal.SIGUSR1)
            begin = time.monotonic()
            sent.set()
            assert (process.communicate()[0], process.returncode) == (b"saved done", 0)
            assert time.monotonic() - begin >= 1


@pytest.mark.slow
def test_a_signal_kills_a_stand_in_whose_function_does_not_return():
    started, released = threading.Event(), threading.Event()

    def function(_):
        started.set()
        released.wait(120)

    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver", function)
        with subprocess.Popen(["solver"]) as process:
            try:
                assert started.wait(60)
                process.terminate()
                assert process.wait(60) == -signal.SIGTERM
            finally:
                released.set()
