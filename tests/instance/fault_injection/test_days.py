"""Days with faults: their text, their event logs, and what they find."""

from __future__ import annotations

import re
import threading
import time
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given, settings

import pytest_flux
from pytest_flux import faults
from pytest_flux.faults import (
    BadDay,
    NothingDue,
    bad_day,
    disconnect,
    drain,
    expire,
    fill_disk,
    hold,
    kill,
    lose,
    preempt,
    slow,
    stop_queue,
    time_out,
)
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol.fluid import kvs_key

FULL = bad_day(
    drain(rank=2, at="3m"),
    kill(job=2, signal=15, at="7m"),
    preempt(job=3, at=600),
    time_out(job=4, at="11m"),
    hold(job=8, at="12m"),
    lose(rank=1, at="20m", lasts="30m"),
    stop_queue(at="1h", lasts="90.5s"),
    slow(by="30s", at="1h"),
    fill_disk(at="90m"),
    disconnect(at="100m"),
)


@given(pytest_flux.bad_days(size=3))
def test_the_repr_of_a_day_evaluates_to_an_equal_day(day: BadDay) -> None:
    assert eval(repr(day), vars(faults)) == day


def test_text() -> None:
    day = bad_day(drain(rank=2, at="180"), kill(job=5, at=420))
    assert repr(day) == 'bad_day(drain(rank=2, at="3m"), kill(job=5, signal=9, at="7m"))'
    with pytest.raises(TypeError, match="expected a fault"):
        bad_day("drain")  # type: ignore[arg-type]


def event_logs(day: BadDay) -> str:
    with day.instance() as flux:
        jobs = [flux.submit_mock("1h", nodes=1, exclusive=True) for _ in range(8)]
        time.sleep(6 * 3600)
        assert datetime.now(UTC) == datetime(2000, 1, 1, 6, tzinfo=UTC)
        logs = [flux.kvs.get_text(kvs_key(job.id, "eventlog")) for job in jobs]
        return "\n".join([*logs, flux.kvs.get_text("resource.eventlog")])


@pytest.mark.slow
def test_the_same_day_has_the_same_event_logs() -> None:
    logs = event_logs(FULL)
    assert logs == event_logs(eval(repr(FULL), vars(faults)))
    for found in ("preempt", "timeout", "node failure", '"status":36608', "drain"):
        assert found in logs


def test_a_day_on_which_clients_lose_their_connection() -> None:
    with bad_day(disconnect(at="1h")).instance() as flux, pytest_flux.Flux(flux.uri) as tested:
        own, job = threading.Thread(target=flux.submit_mock("3h").wait), flux.submit_mock("2h")
        own.start()
        with pytest.raises(ConnectionError, match="closed the connection"):
            tested.jobs.wait_event(job.id, "clean")
        assert flux.clock.now() == datetime(2000, 1, 1, 1, tzinfo=UTC)
        with pytest_flux.Flux(flux.uri) as again:
            assert again.jobs.result(job.id) == 0
        own.join()
        assert flux.clock.now() == datetime(2000, 1, 1, 3, tzinfo=UTC)


@pytest.mark.slow
def test_a_day_with_slow_answers() -> None:
    with bad_day(slow(by="30s", at="1h", lasts="10m")).instance() as flux, pytest_flux.Flux(flux.uri) as tested:
        begin = time.time()

        def asked() -> float:
            assert tested.rpc("job-list.list", {"max_entries": 0, "attrs": [], "constraint": {}}).get()["jobs"] == []
            return time.time() - begin

        assert asked() == 0
        time.sleep(3600)
        assert asked() == 3630
        assert asked() == 3660
        late = tested.rpc("attr.get", {"name": "rank"})
        assert flux.getattr("rank") == "0"
        assert not late.is_ready()
        time.sleep(3600)
        assert asked() == 7260


@pytest.mark.slow
def test_a_day_that_ends_at_once() -> None:
    with bad_day(expire(at="0s")).instance() as flux:
        time.sleep(3600)
        with pytest.raises(OSError, match="No such file or directory"):
            pytest_flux.Flux(flux.uri)


@pytest.mark.slow
def test_virtual_time_continues_after_the_instance_expires(notices) -> None:
    """Requests fail after the expiry, sleeps still advance the clock, and a later fault is reported as missed."""
    with bad_day(expire(at="1h"), drain(rank=1, at="2h")).instance() as flux:
        job, begin = flux.submit_mock("3h"), time.time()
        time.sleep(3599)
        assert job.state == "RUN"
        time.sleep(1)
        with pytest.raises(ConnectionError):
            assert job.state
        assert time.time() - begin == 3600
        assert [what for _, what in flux.lifecycle.injected.fault_history] == ['expire(at="1h") begins']
        for _ in range(100):
            with pytest.raises(FileNotFoundError):
                pytest_flux.Flux(flux.uri)
            time.sleep(3600)
        assert time.time() - begin > 100 * 3600
        with pytest.raises(NothingDue):
            threading.Event().wait()
    assert notices == ['drain(rank=1, at="2h") never happened: the instance had expired']


@pytest.mark.slow
def test_overlapping_faults_stay_in_effect_until_the_last_one_ends() -> None:
    day = bad_day(
        drain(rank=0, at="1m"), hold(job=2, at="1m"), drain(rank=0, at="2m", lasts="5m"), hold(job=2, at="3m"), size=1
    )
    with day.instance() as flux:
        jobs = [flux.submit_mock("10m", nodes=1, exclusive=True) for _ in range(2)]
        time.sleep(3600)
        assert list(flux.resources["drain"]) == ["0"]
        time.sleep(3600)
        assert [job.state for job in jobs] == ["INACTIVE", "INACTIVE"]


class Campaign:
    """Runs each task until it succeeds, as workflow tools do. ``forgets`` is a mistake."""

    def __init__(self, flux: FluxInstance, tasks: int, *, forgets: bool = False) -> None:
        self._flux = flux
        self._forgets = forgets
        self.done: set[int] = set()
        self._active = {task: self._submit() for task in range(tasks)}

    def _submit(self) -> pytest_flux.Job | None:
        try:
            return self._flux.submit_mock("1h", nodes=1, exclusive=True)
        except pytest_flux.FluxError:
            # Try again later.
            return None

    def wait(self) -> None:
        while self._active:
            time.sleep(300)
            is_drained = bool(self._flux.resources["drain"])
            for task, job in list(self._active.items()):
                if job is None:
                    self._active[task] = self._submit()
                elif job.state == "INACTIVE":
                    if job.returncode == 0:
                        self.done.add(task)
                    elif not (self._forgets and is_drained):
                        self._active[task] = self._submit()
                        continue
                    del self._active[task]


@pytest.mark.slow
def test_a_correct_campaign_survives_the_faults() -> None:
    with FULL.instance() as flux:
        campaign = Campaign(flux, 12)
        campaign.wait()
        assert len(campaign.done) == 12


@pytest.mark.slow
@pytest.mark.heavy
def test_a_planted_mistake_is_found() -> None:
    days = []

    @settings(max_examples=100, deadline=None, database=None, derandomize=True)
    @given(pytest_flux.bad_days(size=2, within="2h", jobs=4))
    def run(day: BadDay) -> None:
        days.append(day)
        with day.instance() as flux:
            campaign = Campaign(flux, 4, forgets=True)
            campaign.wait()
            assert len(campaign.done) == 4

    with pytest.raises(AssertionError) as caught:
        run()
    notes = "\n".join(getattr(caught.value, "__notes__", []))
    found = re.search(r"^bad_day\(.*\)$", notes, re.MULTILINE)
    assert found is not None
    day = eval(found[0], vars(faults))
    assert day.faults
    assert day in days


def test_the_repr_of_a_day_needs_no_other_imports(tmp_path):
    day = bad_day(cluster=(tmp_path,), statedir=tmp_path, attrs={"a": tmp_path}, timeout=timedelta(minutes=1))
    assert eval(repr(day), {"bad_day": bad_day}) == day
