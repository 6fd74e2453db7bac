"""The wait for a CPU behind other programs does not count towards the clock's timeouts."""

from __future__ import annotations

from unittest import mock

import pytest

from pytest_flux.clock import clock
from pytest_flux.clock.driving import lost_time
from pytest_flux.clock.driving.mover import Mover
from pytest_flux.clock.driving.stepping import Stepper
from pytest_flux.clock.holds import FIRM, WORKING, Hold
from pytest_flux.system import load
from tests.clock.logic.fakes import begin

TIMEOUT = 30


@pytest.fixture(params=[(0.0, 1), (0.75, 4), (1.0, 10)], ids=["idle", "loaded", "starved"])
def expected(request, real, monkeypatch):
    """The real seconds until the timeout, on a machine where other programs take a share of the time."""
    share, factor = request.param

    def take_sample(*_):
        # The other load comes from a broker, which is looking at the holds.
        thread = load.Thread(real.now * (1 - share), real.now * share, is_runnable=True, cpus={0})
        return load.Sample(real.now, {0: real.now}, {8: (0, real.now * share)}, {7: thread})

    monkeypatch.setattr(load, "take_sample", take_sample)
    for module in (clock, lost_time):
        monkeypatch.setattr(module, "time", real)
    return pytest.approx(TIMEOUT * factor, rel=0.15)


@pytest.mark.slow
def test_follow(driver, instance, real, expected):
    instance.holds, instance.timers = [Hold(FIRM), Hold(WORKING)], [30_000]
    mover = Mover(driver, TIMEOUT)
    begin(driver, None, driver.leader)
    # The time of the next hold counts anew.
    for _ in range(2):
        start, driver.leader.error = real.now, None
        while driver.leader.error is None:
            real.now += 1
            mover._move()
        assert real.now - start == expected


def test_run_until(instance, real, expected):
    instance.holds, instance.on_look, start = [Hold(WORKING)], lambda: real.sleep(1), real.now
    stepper = Stepper(instance.look, None, 30_000, TIMEOUT)
    assert "has run in real time" in next(filter(None, iter(stepper.step, None)))
    assert real.now - start == expected


def test_advance(real, expected):
    def time_out(seconds):
        real.sleep(max(seconds, 0.5))
        raise TimeoutError

    flux, start = mock.Mock(), real.now
    flux.rpc().configure_mock(get=time_out, is_ready=lambda: False)
    with pytest.raises(TimeoutError, match="did not become idle"):
        clock.InstanceClock(lambda: flux, TIMEOUT).advance(1)
    assert real.now - start == expected
