"""Commands that run at intervals and dates, in instances whose time is moved."""

from __future__ import annotations

import errno
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.embedded.broker.services.cron import Dates
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol.errors import FluxError

WAIT = 60.0
EVERY_QUARTER = {"second": 0, "minute": "*/15"}
LATE = {"mday": "29-31", "month": "oct"}

instance = flux_instance(broker="embedded", clock="manual", scope="module")
jumping = flux_instance(broker="embedded", clock="auto")


def create(instance: FluxInstance, kind: str, arguments: dict[str, Any], command: str = "true") -> dict[str, Any]:
    request = {"type": kind, "args": arguments, "command": command, "name": "test"}
    made: dict[str, Any] = instance.rpc("cron.create", request)
    return made


def entry(instance: FluxInstance, number: int) -> dict[str, Any]:
    entries: list[dict[str, Any]] = instance.rpc("cron.list")["entries"]
    return next(entry for entry in entries if entry["id"] == number)


def log_until(instance: FluxInstance, text: str) -> None:
    lines = instance.client.rpc("log.dmesg", {"follow": True}, streaming=True, timeout=WAIT)
    while text not in lines.get_text():
        pass
    lines.cancel("log.cancel")


def utc(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("zone", "dates", "expected"),
    [
        # 3:00 is 2:00 again.
        (
            "Europe/Berlin",
            {"minute": 30, "hour": 2, **LATE},
            ["2000-10-29 00:30", "2000-10-29 01:30", "2000-10-30 01:30"],
        ),
        ("Europe/Berlin", {"minute": 0, "hour": 3, **LATE}, ["2000-10-29 02:00", "2000-10-30 02:00"]),
        # 2:00 is 3:00 already.
        ("Europe/Berlin", {"minute": 30, "hour": 2, "month": 2, "mday": "26-27"}, ["2001-03-26 00:30"]),
        # 0:01 is 23:01 of the day before, so that the next day begins twice.
        ("America/St_Johns", {"minute": 0, "hour": 0, "mday": 29}, ["2000-10-29 02:30", "2000-10-29 03:30"]),
        # Midnight is 1:00 already.
        ("America/Sao_Paulo", {"minute": 0, "mday": 8, "month": 9}, ["2000-10-08 03:00", "2000-10-08 04:00"]),
    ],
)
def test_dates_when_clocks_are_changed(
    local_zone: Callable[[str], None], zone: str, dates: dict[str, Any], expected: list[str]
) -> None:
    local_zone(zone)
    now: float | None = utc("2000-10-01")
    for text in expected:
        assert now is not None
        now = Dates({"second": 0, **dates}).next(now)
        assert now == utc(text)


def test_dates_that_never_come() -> None:
    assert Dates({"mday": 30, "month": "feb"}).next(0) is None
    # The longest wait for a date that comes.
    leap_day = {"second": 59, "minute": 59, "hour": 23, "mday": 29, "month": "feb", "weekday": "mon"}
    found = Dates(leap_day).next(datetime(2072, 3, 1).timestamp())  # noqa: DTZ001 - local time
    assert found == datetime(2112, 2, 29, 23, 59, 59).timestamp()  # noqa: DTZ001


@pytest.mark.parametrize("dates", [{"year": "*/-1"}, {"second": "0-59/-7"}, {"second": "*/0"}], ids=str)
def test_steps_go_forward(instance: FluxInstance, dates: dict[str, str]) -> None:
    with pytest.raises(FluxError) as refusal:
        create(instance, "datetime", dates)
    assert refusal.value.errnum == errno.EINVAL
    assert instance.rpc("cron.list")["entries"] == []


@pytest.mark.slow
def test_an_hour_that_comes_twice(local_zone: Callable[[str], None]) -> None:
    local_zone("Europe/Berlin")
    begin = utc("2000-10-29 00:40")
    with pytest_flux.start(broker="embedded", clock="manual", attrs={"clock.start": begin}) as instance:
        first = create(instance, "datetime", EVERY_QUARTER)
        due = [first["typedata"]["next_wakeup"]]
        while due[-1] < utc("2000-10-29 02:15"):
            instance.clock.advance_to(datetime.fromtimestamp(due[-1], UTC))
            due.append(entry(instance, first["id"])["typedata"]["next_wakeup"])
            # One that is added in that hour does not differ.
            assert create(instance, "datetime", EVERY_QUARTER)["typedata"]["next_wakeup"] == due[-1]
        assert due == [utc("2000-10-29 00:45") + 900 * count for count in range(7)]


@pytest.mark.parametrize("steps", [[80], [76, 4], [75, 5]], ids=str)
def test_tasks_start_when_they_are_due(instance: FluxInstance, steps: list[int]) -> None:
    """A cron task starts exactly on time, not at the next heartbeat, however the clock is advanced."""
    begin = instance.clock.now()
    number = create(instance, "interval", {"interval": 0, "after": 75})["id"]
    assert instance.clock.next_event() == begin + timedelta(seconds=75)
    for seconds in steps:
        instance.clock.advance(seconds)
    assert entry(instance, number)["tasks"][0]["start-time"] == begin.timestamp() + 75


def test_tasks_run_although_the_directory_of_the_broker_is_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = tmp_path / "gone"
    place.mkdir()
    monkeypatch.chdir(place)
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        monkeypatch.chdir(tmp_path)
        place.rmdir()
        made = create(instance, "interval", {"interval": 60})
        instance.clock.advance("1m")
        assert entry(instance, made["id"])["stats"]["success"] == 1


def test_advancing_the_clock_waits_for_each_cron_task_to_finish(instance: FluxInstance) -> None:
    number = create(instance, "interval", {"interval": 3600.0})["id"]
    instance.clock.advance("1d")
    assert entry(instance, number)["stats"]["success"] == 24
    instance.rpc("cron.delete", {"id": number})


def test_the_clock_waits_for_a_task_with_a_timeout_but_not_for_one_that_needs_the_clock(
    instance: FluxInstance,
) -> None:
    """The first cron task must not hit its timeout. The second runs a mock job, so waiting for it would deadlock."""
    request = {
        "type": "interval",
        "args": {"interval": 3600.0},
        "command": "/bin/sleep 0.1",
        "name": "test",
        "timeout": 60,
    }
    short = instance.rpc("cron.create", request)["id"]
    late = create(instance, "interval", {"interval": 5400.0}, "flux run --mock=1m")["id"]
    instance.clock.advance("2h")
    assert entry(instance, short)["stats"]["success"] == 2
    instance.clock.run_until(lambda: entry(instance, late)["stats"]["success"] == 1)
    for number in (short, late):
        instance.rpc("cron.delete", {"id": number})


def test_tasks_wait_for_other_events(instance: FluxInstance) -> None:
    before = instance.rpc("cron.sync", {})["sync_event"]
    instance.rpc("cron.sync", {"topic": "my.beat"})
    number = create(instance, "interval", {"interval": 0, "after": 1})["id"]
    instance.clock.advance("1h")
    assert entry(instance, number)["tasks"][0]["state"] == "Deferred"
    instance.client.publish("my.beat")
    instance.rpc("cron.sync", {"topic": before})
    assert entry(instance, number)["tasks"][0]["start-time"] == instance.clock.now().timestamp()


def test_a_clock_that_jumps_gets_to_the_task(jumping: FluxInstance) -> None:
    create(jumping, "interval", {"interval": 0, "after": 75}, "echo ran")
    log_until(jumping, ': "ran"')


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "delay"),
    [
        ("now + 90 min", timedelta(minutes=90)),
        ("tomorrow 06:00", timedelta(days=1, hours=6)),
        pytest.param("tomorrow", timedelta(days=1), marks=pytest.mark.slow),
        pytest.param("+1 hour", timedelta(hours=1), marks=pytest.mark.slow),
        pytest.param("next monday", timedelta(days=2), marks=pytest.mark.slow),
        pytest.param("06:00", timedelta(hours=6), marks=pytest.mark.slow),
        pytest.param("2000-03-01 12:00", timedelta(days=60, hours=12), marks=pytest.mark.slow),
    ],
)
def test_at_counts_from_the_time_of_the_instance(
    local_zone: Callable[[str], None], text: str, delay: timedelta
) -> None:
    local_zone("UTC")
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        instance.program("touch", status=1)
        instance.run(["flux", "cron", "at", text, "true"], check=True)
        assert instance.clock.next_event() == instance.clock.now() + delay
        for wrong in ("no date", "+3m"):
            done = instance.run(["flux", "cron", "at", wrong, "true"])
            assert (done.returncode, done.stdout) == (1, "")
            assert "flux-cron at: Failed to parse datetime arg" in done.stderr


@pytest.mark.parametrize("line", ["at yesterday true", "tab", "at 2000-01-01 true"])
def test_an_entry_with_a_past_or_impossible_date_is_stopped_with_an_error(line: str) -> None:
    with pytest_flux.start(broker="embedded") as instance:
        done = instance.run(["flux", "cron", *line.split()], input="0 0 30 feb * true\n")
        assert (done.returncode, done.stdout) == (1, "")
        assert "cron-1 is stopped: its time is past, or will never come" in done.stderr
        (entry,) = instance.rpc("cron.list")["entries"]
        assert (entry["stopped"], entry["stats"]["total"]) == (True, 0)


def test_an_entry_stops_after_its_last_date() -> None:
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        year = instance.clock.now().year - 1900
        instance.rpc("cron.sync", {"disable": True})
        create(
            instance, "datetime", {"second": "0", "minute": "1,2", "hour": "0", "mday": 2, "month": 0, "year": year}
        )
        instance.clock.advance(3 * 86400)
        log_until(instance, "cron-1: Unable to get next wakeup. Stopping.")
        (entry,) = instance.rpc("cron.list")["entries"]
        assert (entry["stopped"], entry["stats"]["total"]) == (True, 2)


def test_cron_commands_find_flux_when_it_is_not_on_the_original_path(monkeypatch: pytest.MonkeyPatch) -> None:
    """Cron commands get the same environment as the broker's initial program."""
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    with pytest_flux.start(broker="embedded", size=2) as instance:
        instance.rpc("cron.sync", {"disable": True})
        request = {"type": "interval", "args": {"interval": 0, "after": 0.001}, "name": "test", "rank": 1}
        instance.rpc("cron.create", {**request, "command": "echo rank $(flux getattr rank)"})
        log_until(instance, ': "rank 1"')
