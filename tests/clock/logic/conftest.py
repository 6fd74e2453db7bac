"""The logic of virtual time is tested here without a broker, and without waiting."""

from __future__ import annotations

import time

import pytest

from pytest_flux.clock import arbiter
from pytest_flux.clock.driving import members, mover, slow_time, stepping
from pytest_flux.clock.driving.driver import Driver
from pytest_flux.clock.driving.link import Link
from pytest_flux.clock.driving.members import Members
from pytest_flux.clock.following import threads
from pytest_flux.clock.following.monotonic import CLOCKS, continued
from pytest_flux.system import load
from tests.clock.logic.fakes import Instance, RealTime


@pytest.fixture(autouse=True)
def leads(monkeypatch):
    monkeypatch.setattr(continued, "leads", dict.fromkeys(CLOCKS, 0))
    monkeypatch.setattr(continued, "date_offset", None)
    return continued.leads


@pytest.fixture
def real(monkeypatch):
    real = RealTime()
    for module in (arbiter, members, mover, slow_time, stepping, threads):
        monkeypatch.setattr(module, "time", real)
    # The load of the machine must not lengthen a timeout in this time.
    monkeypatch.setattr(load, "take_sample", lambda *_: load.Sample(time.monotonic(), {}, {}, {}))
    return real


@pytest.fixture
def instance():
    return Instance()


@pytest.fixture
def driver(instance, monkeypatch):
    """Its time starts at 0. The test has no children, whatever other tests have left."""
    children = set()
    monkeypatch.setattr("pytest_flux.system.process_table.children", lambda: set(children))
    driver = Driver(Link(instance, 0))
    driver.children = children
    yield driver
    for thread in driver.threads:
        thread.close()


@pytest.fixture
def block(driver):
    """The Members of a follow(processes=True) block. The path of its socket must be short."""
    from pytest_flux.system.unpatched import tempfile

    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        block = Members(f"{directory}/clock.d")
        driver.share_with(block)
        yield block
        if hasattr(block.board, "_memory"):
            block.close()
