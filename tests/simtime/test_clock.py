"""`InstanceClock`, as tests use it: what happens when time cannot move, or has passed all dates."""

from __future__ import annotations

import os
from datetime import date, datetime, timedelta, timezone
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.simtime.clock import ClockError, InstanceClock

# Nobody kills the job before the test does.
instance = flux_instance(broker="embedded", clock="manual", conf={"exec": {"kill-timeout": "1h"}})


def test_time_does_not_move_on_after_a_timeout(instance: FluxInstance, tmp_path: Path) -> None:
    """A job that ignores signals holds time. When it ends at last, nobody waits for `advance` any more."""
    ready = tmp_path / "ready"
    os.mkfifo(ready)
    job = instance.submit(f"trap '' TERM ALRM; echo >{ready}; exec sleep inf", time_limit="1h")
    ready.read_text(encoding="utf-8")
    begin = instance.clock.now()
    impatient = InstanceClock(lambda: instance.client, 1.0)
    with pytest.raises(TimeoutError, match="a job is being started or killed"):
        impatient.advance("10h")
    job.kill(9)
    job.result()
    assert instance.clock.next_event() is None
    assert instance.clock.now() <= begin + timedelta(hours=1)


def test_after_the_last_date(instance: FluxInstance) -> None:
    """A timer may be due after the year 9999, and the clock can get there."""
    last = datetime.max.replace(tzinfo=timezone.utc)
    job = instance.submit_mock(1e12)
    assert instance.clock.next_event() == last
    assert instance.clock.advance_to(last) == last
    assert instance.clock.run_until(lambda: job.info()["state"] == 64) == last
    assert instance.clock.now() == last
    assert instance.run("flux clock now").stdout == "33688-09-26T01:46:40+00:00\n"


def test_a_dead_instance_can_be_shown() -> None:
    """pytest shows the clock in its report of a test that has killed rank 0, say."""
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


def test_a_dump_has_the_time_of_the_instance(instance: FluxInstance, tmp_path: Path) -> None:
    """So an instance that begins with it goes on from there."""
    job = instance.submit_mock("10h", time_limit="20h")
    instance.clock.advance("3h")
    instance.run(["flux", "dump", "--quiet", str(tmp_path / "dump.tar")], check=True)
    end = instance.clock.now()
    with pytest_flux.start(broker="embedded", clock="manual", recovery=tmp_path / "dump.tar") as later:
        assert timedelta(0) < later.clock.now() - end <= timedelta(seconds=2)
        assert later.job(job.id).info()["t_run"] < end.timestamp()
