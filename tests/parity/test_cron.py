"""Commands that run at intervals, dates and events."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest

import pytest_flux
from pytest_flux.client import Flux
from tests.parity.instances import Engine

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
