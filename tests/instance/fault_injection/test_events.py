"""A planned fault happens, or the user is told."""

from __future__ import annotations

import time

import pytest

import pytest_flux
from pytest_flux import _host
from pytest_flux.faults import Broken, bad_day, disconnect, drain, hold, kill, preempt, refuse, time_out
from tests.parity.instances import eventually

# Unlike `sleep`, this program does not wait on the instance's clock, so no fault can rely on time moving.
FOREVER = ["tail", "-f", "/dev/null"]
ENDINGS = kill(job=1), preempt(job=2), time_out(job=3)


def happened(flux):
    return [what for _, what in flux.faults.history]


def run_three_jobs(flux):
    return [flux.submit(FOREVER).wait().status for _ in range(3)]


def test_faults_hit_real_jobs_without_a_clock(engine):
    with pytest_flux.start(broker=engine) as flux:
        flux.faults.add(*ENDINGS)
        assert run_three_jobs(flux) == ["FAILED", "FAILED", "TIMEOUT"]
        assert flux.faults.missed == []


@pytest.mark.slow
def test_faults_hit_jobs_while_time_stands_still():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        start = flux.clock.now()
        flux.faults.add(*ENDINGS, kill(job=4))
        assert run_three_jobs(flux) == ["FAILED", "FAILED", "TIMEOUT"]
        assert flux.submit_mock("1h").wait() == 137
        assert flux.clock.now() == start


@pytest.mark.slow
def test_faults_hit_real_jobs_on_a_bad_day():
    with bad_day(*ENDINGS, size=1).instance() as flux:
        assert run_three_jobs(flux) == ["FAILED", "FAILED", "TIMEOUT"]


def test_ways_to_name_a_job():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.faults.add(kill(job="fit"), kill(job="fit"))
        names = "a", "b", "c", "d", "fit", "fit", "fit"
        jobs = [flux.submit_mock("1h", name=name) for name in names]
        flux.faults.add(kill(job=jobs[0]), kill(job=jobs[1].id), kill(job=jobs[2].f58))
        flux.clock.advance("1d")
        assert [job.returncode for job in jobs] == [137, 137, 137, 0, 137, 137, 0]


@pytest.mark.parametrize("job", [0, -1, "0", "", 1 << 64, 1.0, True, [1]], ids=repr)
def test_jobs_that_can_never_match(job):
    with pytest.raises((TypeError, ValueError), match="expected a Job, a job id, a job name, or a job number"):
        kill(job=job)


def test_a_fault_of_a_job_needs_a_job_or_a_step():
    with pytest.raises((TypeError, ValueError), match="expected job=, step= or both"):
        kill(job=None)


def test_job_numbers_survive_a_purge():
    def run_and_purge():
        job = flux.submit_mock("1h")
        flux.clock.advance("2h")
        code = job.returncode
        flux.rpc("job-manager.purge-id", {"id": job.id, "force": 1})
        return code

    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        run_and_purge()
        flux.clock.advance(0)
        with pytest.raises(ValueError, match="job 1 cannot be identified because jobs have been purged"):
            flux.faults.add(kill(job=1))
        flux.faults.add(kill(job=4))
        assert [run_and_purge() for _ in range(4)] == [0, 0, 137, 0]


@pytest.mark.slow
def test_after_job():
    with bad_day(refuse(after_job=2), size=1).instance() as flux:
        flux.submit_mock("10m").wait()
        flux.submit_mock("10m").wait()
        with pytest.raises(pytest_flux.FluxError, match="disabled"):
            flux.submit_mock("10m")


@pytest.mark.parametrize("name", [1, "prep"])
def test_after_a_job_that_has_finished(name):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.faults.add(drain(rank=0, after_job=name, at="2h"), refuse(after_job="other"))
        flux.submit_mock("1h", name="prep")
        flux.submit_mock("1h", name="other", urgency=0)
        flux.clock.advance("150m")
        assert happened(flux) == [f"{drain(rank=0, after_job=name, at='2h')} begins"]


def test_after_any_job_of_a_name():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.submit_mock("1h", name="fit", urgency=0)
        flux.submit_mock("1h", name="fit").wait("RUN")
        flux.faults.add(refuse(after_job="fit"))
        assert flux.faults.missed == []


def test_times_are_real_without_a_clock(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"], urgency=0)
        flux.faults.add(drain(rank=0, at="10ms", lasts="10ms", when=lambda _: job.state == "INACTIVE"))
        job.cancel()
        eventually(lambda: len(happened(flux)) == 2 and not flux.resources["drain"], "the fault has not ended")


@pytest.mark.system_flux
def test_an_impossible_fault_is_rejected_before_any_effect(system_flux):
    with pytest_flux.start(broker=system_flux) as flux:
        with pytest.raises(pytest_flux.FluxError, match="needs embedded brokers"):
            flux.faults.add(drain(rank=0), disconnect(at="1h"))
        assert not flux.resources["drain"]


def none_failed(flux):
    return all(job.get("result") != "FAILED" for job in flux.client.jobs.list(["result"]))


@pytest.mark.slow
def test_conditions_are_checked_after_the_last_event():
    with pytest.raises(Broken, match="none_failed"), bad_day(size=1).instance(always=none_failed) as flux:
        flux.submit_mock("1h", status=1).wait()


def test_check_raises_if_the_watcher_finds_a_broken_condition_meanwhile(monkeypatch):
    """The watcher thread removes the broken condition after ``check()`` has already looked for recorded errors."""
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        faults = flux.faults
        faults.always(lambda flux: not flux.client.jobs.list())

        def let_the_watcher_win():
            flux.submit_mock("1h")
            eventually(lambda: not faults._plan.conditions, "the watcher has not seen the job")
            return True

        monkeypatch.setattr(faults, "_is_reachable", let_the_watcher_win)
        with pytest.raises(Broken):
            faults.check()


def test_the_last_check_waits_for_the_effects_of_the_last_statement(tmp_path):
    def run():
        with pytest_flux.start(broker="embedded", clock="manual") as flux:
            job = flux.submit(f"trap '/bin/sleep 0.3; exit 1' TERM; touch {tmp_path}/ready; sleep inf & wait")
            eventually((tmp_path / "ready").exists, "the job has not started")
            flux.faults.always(none_failed)
            flux.faults.add(preempt(job=job))

    with pytest.raises(Broken, match="none_failed"):
        run()


def test_stop_checks_the_conditions(engine):
    flux = pytest_flux.start(broker=engine)
    flux.faults.always(lambda flux: not flux.client.jobs.list())
    flux.submit(["true"], urgency=0)
    with pytest.raises(Broken):
        flux.stop()
    assert not flux.is_running


def test_conditions_are_checked_without_a_clock(engine):
    seen = []

    def nothing_runs(flux):
        seen.extend(flux.client.jobs.list(["state"], constraint={"states": ["run"]}))
        return not seen

    def run():
        with pytest_flux.start(broker=engine) as flux:
            flux.faults.always(nothing_runs)
            job = flux.submit(FOREVER)
            eventually(lambda: bool(seen), "the condition was not called")
            job.cancel()

    with pytest.raises(Broken, match="nothing_runs"):
        run()


@pytest.mark.slow
def test_faults_that_never_happen_are_reported(notices):
    day = bad_day(
        kill(job=9),
        drain(rank=0, at="1d"),
        refuse(when=bool, after_job="x"),
        hold(job=1),
        kill(job=1, at="2h"),
        size=1,
    )
    with day.instance() as flux:
        flux.submit_mock("1h")
        time.sleep(3 * 3600)
    assert [text.partition(" never happened: ")[2] for text in notices] == [
        "there was no job 9 to hit",
        "its time never came",
        "job 'x' never started",
        "the job had already started",
        "the job had already finished",
    ]


def test_outside_pytest_they_are_warnings(monkeypatch):
    monkeypatch.setattr(_host.current(), "takes_findings", False)
    with (
        pytest.warns(UserWarning, match=r"kill\(job=1, signal=9\) never happened"),
        bad_day(kill(job=1), size=1).instance(),
    ):
        pass


@pytest.mark.slow
def test_consecutive_kill_faults_all_fire_at_the_same_instant():
    """Each job starts, or is submitted, when the previous one is killed. No virtual time passes between the kills."""
    with bad_day(*(kill(job=number) for number in range(1, 5)), size=1).instance() as flux:
        start = time.time()
        queued = [flux.submit_mock("1h", nodes=1, exclusive=True) for _ in range(2)]
        assert [job.wait() for job in queued] == [137, 137]
        assert [flux.submit_mock("1h").wait() for _ in range(3)] == [137, 137, 0]
        assert time.time() - start == 3600


@pytest.mark.slow
def test_a_polling_test_sees_the_fault_in_time():
    with bad_day(kill(job=2), size=1).instance() as flux:
        _, second = (flux.submit_mock("1h", nodes=1, exclusive=True) for _ in range(2))
        states = []
        for _ in range(5):
            time.sleep(1000)
            states.append(second.status)
        assert states == ["SCHED"] * 3 + ["FAILED"] * 2


@pytest.mark.slow
def test_advance_returns_after_the_faults_of_its_last_event():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        jobs = [flux.submit_mock("1h", nodes=1, exclusive=True) for _ in range(20)]
        flux.faults.add(*(kill(job=job) for job in jobs[1::2]))
        for job in jobs[1::2]:
            flux.clock.advance("1h")
            assert job.returncode == 137
