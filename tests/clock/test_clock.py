"""`InstanceClock`, as tests use it: what happens when time cannot move, or has passed all dates."""

from __future__ import annotations

import os
import shlex
import sys
import threading
import time
from contextlib import ExitStack
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import psutil
import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.clock.clock import ClockError, InstanceClock
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.system import process_table

# Nobody kills the job before the test does.
instance = flux_instance(broker="embedded", clock="manual", conf={"exec": {"kill-timeout": "1h"}})


@pytest.mark.slow
def test_time_does_not_move_on_after_a_timeout(instance: FluxInstance, tmp_path: Path, monkeypatch) -> None:
    """After ``advance()`` times out on a job that ignores signals, the clock stays put when the job finishes."""
    ready = tmp_path / "ready"
    os.mkfifo(ready)
    job = instance.submit(f"trap '' TERM ALRM; echo >{shlex.quote(str(ready))}; exec sleep inf", time_limit="1h")
    ready.read_text(encoding="utf-8")
    begin = instance.clock.now()
    instance.clock.advance("59m")
    monkeypatch.setattr("pytest_flux.clock.thresholds.EXPLANATION_TIMEOUT", 60)
    impatient = InstanceClock(lambda: instance.client, 1.0)
    with pytest.raises(TimeoutError, match="a job is being started or killed"):
        impatient.advance("10h")
    job.kill(9)
    job.result()
    assert instance.clock.next_event() is None
    assert instance.clock.now() <= begin + timedelta(hours=1)


@pytest.mark.parametrize("seconds", [0.1, 0.7, 3600])
def test_the_limit_of_run_until_is_inclusive(instance: FluxInstance, seconds: float) -> None:
    clock = instance.clock
    clock.advance(0.2)
    job, begin = instance.submit_mock(seconds), clock.now()
    with pytest.raises(ClockError, match="that takes longer than"):
        clock.run_until(lambda: job.state == "INACTIVE", limit=seconds - 1e-6)
    assert clock.now() == begin
    assert clock.run_until(lambda: job.state == "INACTIVE", limit=seconds) == begin + timedelta(seconds=seconds)


@pytest.mark.slow
def test_the_sleep_command_ends_on_the_clock(instance: FluxInstance) -> None:
    """A ``sleep 1d`` job finishes when the virtual clock has advanced by one day."""
    job = instance.submit(["sleep", "1d"])
    job.wait("RUN")
    instance.clock.advance("23h")
    assert job.state == "RUN"
    instance.clock.advance("1h")
    assert job.wait(timeout=30) == 0


@pytest.mark.slow
def test_run_until_jumps_over_a_real_sleep_only_if_it_lasts_longer(instance: FluxInstance) -> None:
    if not process_table.read_file("self", "syscall"):
        pytest.skip("cannot see how long other processes sleep")
    for seconds, status in ((9999, "TIMEOUT"), (0.3, "COMPLETED")):
        job = instance.submit([sys.executable, "-c", f"import time; time.sleep({seconds})"], time_limit="1h")
        instance.clock.run_until(lambda job=job: job.state == "INACTIVE")
        assert job.status == status


@pytest.mark.slow
def test_wait_all_names_the_process_that_holds_the_clock(instance: FluxInstance, monkeypatch) -> None:
    job = instance.submit(["/bin/sleep", "600"], time_limit="1h")
    job.wait("RUN")
    # Let the task finish starting, and time flow at the first look that finds it idle.
    instance.clock.advance(1)
    monkeypatch.setattr("pytest_flux.clock.thresholds.WAIT_GRACE", -1)
    with pytest.raises(pytest_flux.JobTimeout, match=r"real time .*because process \d+ \(sleep 600\)") as raised:
        instance.wait_all(timeout=2)
    assert "until the test moves it" not in str(raised.value)
    job.cancel()


@pytest.mark.slow
def test_wait_all_counts_the_jobs_of_an_endless_chain(instance: FluxInstance, tmp_path: Path) -> None:
    script = tmp_path / "chain.sh"
    script.write_text('sleep 60; [ -e stop ] || flux submit sh "$0"')
    instance.submit(["sh", str(script)], cwd=tmp_path)
    with pytest.raises(pytest_flux.JobTimeout, match=r"jobs keep being submitted \(\d+ so far\)") as raised:
        instance.wait_all(timeout=10)
    assert "is computing" not in str(raised.value)
    (tmp_path / "stop").touch()
    instance.wait_all()


@pytest.mark.slow
def test_a_busy_process_is_not_told_to_stop_polling(instance: FluxInstance) -> None:
    job = instance.submit(["sh", "-c", "while :; do :; done"], time_limit="1h")
    with pytest.raises(pytest_flux.JobTimeout, match="is computing") as raised:
        instance.wait_all(timeout=2)
    assert "polls" not in str(raised.value)
    assert "keep being submitted" not in str(raised.value)
    job.cancel()


@pytest.mark.slow
def test_clock_methods_return_datetime_max_after_the_year_9999(instance: FluxInstance) -> None:
    last = datetime.max.replace(tzinfo=UTC)
    job = instance.submit_mock(1e12)
    assert instance.clock.next_event() == last
    assert instance.clock.advance_to(last) == last
    assert instance.clock.run_until(lambda: job.info()["state"] == 64) == last
    assert instance.clock.now() == last
    assert instance.run("flux clock now").stdout == "33688-09-26T01:46:40+00:00\n"


def test_repr_of_the_clock_works_after_the_instance_has_died() -> None:
    """pytest calls ``repr()`` on the clock when it reports a test that has killed rank 0, for example."""
    with pytest_flux.start(broker="embedded", clock="manual", attrs={"clock.start": "2030-01-31"}) as instance:
        clock = instance.clock
        clock.advance("1d")
        instance.kill()
        assert repr(clock) == "<InstanceClock, last seen at 2030-02-01 00:00:00+00:00>"


def test_rank_0_that_hangs(instance: FluxInstance) -> None:
    instance.brokers[0].stop()
    impatient = InstanceClock(lambda: instance.client, 0.1)
    with pytest.raises(TimeoutError, match=r"clock\.advance: .*: rank 0 does not respond"):
        impatient.advance("1h")
    instance.brokers[0].cont()


def test_the_condition_of_run_until_may_submit_jobs(instance: FluxInstance) -> None:
    jobs = []

    def submit_next() -> bool:
        if jobs and jobs[-1].state != "INACTIVE":
            return False
        if len(jobs) == 3:
            return True
        jobs.append(instance.submit_mock("1h"))
        return False

    begin = instance.clock.now()
    assert instance.clock.run_until(submit_next) - begin == timedelta(hours=3)


@pytest.mark.slow
@pytest.mark.parametrize("held", [0, 0.2])
@pytest.mark.parametrize("mode", ["alone", "follow", "thread"])
def test_run_until_sees_what_happens_just_after_a_check(instance, tmp_path, mode, held):
    """``run_until()`` checks again before it jumps, so it sees a job that started just after the previous check.

    The first job holds the clock for ``held`` seconds. The second job is running only until the next jump.
    """
    flag, clock, is_over = tmp_path / "flag", instance.clock, threading.Event()
    first = instance.submit(["sh", "-c", 'while [ ! -e "$0" ]; do :; done', flag])
    second = instance.submit_mock("1h", dependency=f"afterok:{first.id}")
    first.wait_event("start")
    begin = clock.now()

    def is_running():
        state = second.state
        if not flag.exists() and clock.now() - begin >= timedelta(seconds=held):
            flag.touch()
            second.wait_event("start")
        return state == "RUN"

    with ExitStack() as stack:
        if mode != "alone":
            pytest.importorskip("time_machine")
            stack.enter_context(clock.follow())
        if mode == "thread":
            thread = threading.Thread(target=is_over.wait)
            thread.start()
            stack.callback(thread.join)
            stack.callback(is_over.set)
        assert clock.run_until(is_running) - begin < timedelta(hours=1)


@pytest.mark.slow
def test_the_condition_of_run_until_may_submit_a_job_after_a_process(instance: FluxInstance, tmp_path: Path) -> None:
    flag, begin = tmp_path / "flag", instance.clock.now()
    jobs = [instance.submit(["sh", "-c", 'while [ ! -e "$0" ]; do :; done', flag])]
    jobs[0].wait_event("start")

    def submit_next() -> bool:
        is_over = jobs[-1].state == "INACTIVE"
        if not flag.exists():
            flag.touch()
            jobs[0].wait()
            instance.clock.advance(0)
        if is_over and len(jobs) == 1:
            jobs.append(instance.submit_mock("1h"))
            return False
        return is_over

    assert instance.clock.run_until(submit_next) - begin == timedelta(hours=1)


@pytest.mark.slow
def test_the_condition_of_run_until_may_ask_a_process_of_a_job(instance: FluxInstance, tmp_path: Path) -> None:
    """The clock still jumps if the condition makes a job's process run during each check."""
    os.mkfifo(tmp_path / "questions")
    os.mkfifo(tmp_path / "answers")
    worker = "while read -r _ <&3; do if [ -e done ]; then echo yes; else echo no; fi; done 3<questions >answers"
    with open(tmp_path / "questions", "r+b", 0) as questions, open(tmp_path / "answers", "r+b", 0) as answers:

        def ask() -> bool:
            questions.write(b"\n")
            return answers.readline() == b"yes\n"

        instance.submit(["sh", "-c", f'cd "$0"; {worker} & sleep 3600; touch done; sleep 3600', tmp_path])
        ask()
        instance.clock.advance(0)
        begin = instance.clock.now()
        # Time may flow a little while `touch` starts on a busy machine.
        assert timedelta(hours=1) <= instance.clock.run_until(ask) - begin < timedelta(hours=1, minutes=1)


def test_run_until_checks_once_at_each_event_if_nothing_is_busy(instance: FluxInstance) -> None:
    begin, hours = instance.clock.now(), []
    first = instance.submit_mock("1h")
    last = instance.submit_mock("1h", dependency=f"afterok:{first.id}")

    def sample() -> bool:
        hours.append((instance.clock.now() - begin) / timedelta(hours=1))
        return last.state == "INACTIVE"

    instance.clock.run_until(sample)
    assert hours == [0, 1, 2]


@pytest.mark.slow
def test_run_until_does_not_wait_for_a_killed_job_inside_follow(instance: FluxInstance, tmp_path: Path) -> None:
    pytest.importorskip("time_machine")
    os.mkfifo(ready := tmp_path / "ready")
    job = instance.submit(["sh", "-c", """trap '' TERM; echo $$ >"$0"; exec sleep inf""", ready])
    process = psutil.Process(int(ready.read_text(encoding="utf-8")))
    with instance.clock.follow():
        try:
            instance.run(["flux", "cancel", str(job.id)], check=True)
            instance.clock.run_until(lambda: job.state == "CLEANUP")
            assert job.state == "CLEANUP"
        finally:
            process.kill()


def test_the_condition_of_run_until_sees_the_time_of_each_event(instance: FluxInstance) -> None:
    pytest.importorskip("time_machine")
    instance.submit_mock("1h")
    for _ in range(10):
        instance.submit_mock("1m")

    def is_behind() -> bool:
        return time.time() < instance.clock.now().timestamp()

    with instance.clock.follow(), pytest.raises(ClockError, match="nothing more is due"):
        instance.clock.run_until(is_behind)


def test_mistakes(instance: FluxInstance) -> None:
    for wrong in ("2030-01-01", date(2030, 1, 1), 5, None):
        with pytest.raises(TypeError, match="expected a datetime with a time zone"):
            instance.clock.advance_to(wrong)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="invalid duration None: expected seconds"):
        instance.clock.advance(None)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="invalid duration '': expected seconds"):
        instance.clock.advance("")
    now = instance.clock.now()
    with pytest.raises(ClockError, match=f"cannot move the clock back: it is already {now:%Y-%m-%dT%H:%M:%S}"):
        instance.clock.advance_to(now - timedelta(seconds=1))
    with pytest.raises(pytest_flux.SettingsError, match="mutually exclusive"):
        pytest_flux.start(clock="manual", attrs={"clock.mode": "auto"})


def test_a_job_that_waits_for_time_says_so(instance: FluxInstance) -> None:
    with pytest.raises(pytest_flux.JobTimeout, match="time stands still until the test moves it"):
        instance.submit_mock("1h").result(timeout=0.1)


@pytest.mark.slow
def test_a_dump_has_the_time_of_the_instance(instance: FluxInstance, tmp_path: Path) -> None:
    """An instance that is recovered from a dump resumes at the virtual time at which the dump was made."""
    job = instance.submit_mock("10h", time_limit="20h")
    instance.clock.advance("3h")
    instance.run(["flux", "dump", "--quiet", str(tmp_path / "dump.tar")], check=True)
    end = instance.clock.now()
    with pytest_flux.start(broker="embedded", clock="manual", recovery=tmp_path / "dump.tar") as later:
        assert timedelta(0) < later.clock.now() - end <= timedelta(seconds=2)
        assert later.job(job.id).info()["t_run"] < end.timestamp()


def test_the_clock_starts_in_2000(instance):
    assert instance.clock.now() == datetime(2000, 1, 1, tzinfo=UTC)


@pytest.mark.slow
def test_advance_waits_for_the_function_of_a_stand_in(instance):
    instance.program("solver", lambda call: {"takes": "1h"})
    job = instance.submit(["solver"], time_limit="2h")
    instance.clock.advance("3h")
    assert (job.status, list(instance.clock.holds)) == ("COMPLETED", [])
