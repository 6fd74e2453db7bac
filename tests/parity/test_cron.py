"""Commands that run at intervals, dates and events."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

import pytest_flux
from pytest_flux.client import Flux
from tests.leaks import wait_for_end
from tests.parity.instances import Engine, eventually

WAIT = 60.0


@pytest.fixture(scope="module")
def flux(engine: Engine) -> Iterator[Flux]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name) as instance:
            yield instance.client


def create(flux: Flux, command: str, **particulars: Any) -> int:
    entry = {"name": "test", "command": command, "environ": {"PATH": "/usr/bin:/bin"}, **particulars}
    return int(flux.rpc("cron.create", entry).get()["id"])


def entries(flux: Flux) -> dict[int, dict[str, Any]]:
    return {entry["id"]: entry for entry in flux.rpc("cron.list").get()["entries"]}


def log_until(flux: Flux, pattern: str) -> str:
    """The line of the log that has the pattern."""
    lines = flux.rpc("log.dmesg", {"follow": True}, streaming=True, timeout=WAIT)
    while not re.search(pattern, line := lines.get_text()):
        pass
    lines.cancel("log.cancel")
    return line


@pytest.mark.slow
def test_a_deleted_entry_stays_until_its_task_has_ended(flux: Flux) -> None:
    command = "echo begun; exec sleep 1000"
    number = create(flux, command, type="interval", args={"interval": 0, "after": 0.001})
    log_until(flux, "begun")
    assert flux.rpc("cron.delete", {"id": number}).get()["tasks"][0]["state"] == "Running"
    assert entries(flux)[number]["tasks"][0]["state"] == "Running"
    flux.rpc("cron.delete", {"id": number, "kill": True}).get()
    log_until(flux, f"cron-{number}: .*Terminated")
    assert number not in entries(flux)


@pytest.mark.slow
def test_events_that_come_too_soon_wait(flux: Flux) -> None:
    number = create(flux, "echo ran", type="event", args={"topic": "wake", "min_interval": 1000.0})
    flux.publish("wake")
    log_until(flux, '"ran"')
    flux.publish("wake")
    assert log_until(flux, rf"cron-{number}: delaying \d+\.\d{{3}}s due to min interval")
    assert entries(flux)[number]["stats"]["count"] == 1


def test_only_the_whole_topic_counts(flux: Flux) -> None:
    number = create(flux, "true", type="event", args={"topic": "ring", "after": 100})
    last = create(flux, "true", type="event", args={"topic": "last", "after": 100})
    for topic in ("ringing", "ring.twice", "ring", "last"):
        flux.publish(topic)
    eventually(lambda: entries(flux)[last]["typedata"]["counter"] == 1, "cron has seen all events")
    assert entries(flux)[number]["typedata"]["counter"] == 1


def test_negative_times_mean_the_defaults(flux: Flux) -> None:
    number = create(flux, "true", type="interval", args={"interval": 1000, "after": -1}, timeout=-1)
    entry = entries(flux)[number]
    assert (entry["typedata"]["after"], "timeout" in entry) == (1000, False)


def test_dates_are_listed_as_numbers(flux: Flux) -> None:
    number = create(flux, "true", type="datetime", args={"second": 0, "minute": "*/20", "month": "jan-mar"})
    dates = flux.rpc("cron.delete", {"id": number}).get()["typedata"]
    assert [dates[unit] for unit in ("second", "minute", "hour", "month")] == ["0", "0,20,40", "0-23", "0-2"]


@pytest.mark.slow
def test_tasks_end_with_the_module(flux: Flux) -> None:
    number = create(flux, "echo asleep; exec sleep 1000", type="interval", args={"interval": 0, "after": 0.001})
    log_until(flux, '"asleep"')
    task = psutil.Process(entries(flux)[number]["tasks"][0]["pid"])
    flux.rpc("module.remove", {"name": "cron"}).get()
    flux.rpc("module.load", {"path": "cron", "args": []}).get()
    assert wait_for_end([task], 15.0) == []
