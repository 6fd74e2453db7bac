"""The brokers that ``lose()`` kills do not start the exit timeout."""

from __future__ import annotations

import os
import signal

import pytest

import pytest_flux
from pytest_flux.faults import lose

pytestmark = pytest.mark.slow


def running(flux):
    return [broker.is_running for broker in flux.brokers]


def test_instance_outlives_a_lost_node(engine, flux_instance_factory):
    """The teardown takes longer than this timeout, and must not be limited by it either."""
    flux = flux_instance_factory(size=3, broker=engine, exit_timeout=0.01)
    flux.faults.add(lose(rank=2, lasts=None))
    flux.submit(["true"], nodes=2).check()
    assert running(flux) == [True, True, False]


def test_children_are_lost_and_return_with_their_parent():
    with pytest_flux.start(4, broker="embedded", exit_timeout=1, attrs={"tbon.topo": "kary:2"}) as flux:
        flux.faults.add(lose(rank=1))
        assert running(flux) == [True, False, True, False]
        with pytest.raises(TimeoutError):
            flux.brokers[0].wait(1.5)
        flux.faults.end()
        flux.submit(["true"], nodes=4).check()


@pytest.mark.parametrize("rank", [1, 2], ids=["another broker", "the broker that has returned"])
@pytest.mark.parametrize("is_crash", [False, True], ids=["kill", "crash"])
def test_other_exits_still_start_the_timeout(rank, is_crash):
    flux = pytest_flux.start(3, broker="embedded", exit_timeout=0.1)
    try:
        flux.faults.add(lose(rank=2))
        if rank == 2:
            flux.faults.end()
        if is_crash:
            os.kill(flux.brokers[rank].pid, signal.SIGKILL)
        else:
            flux.brokers[rank].kill()
        assert flux.brokers[0].wait() == 128 + signal.SIGKILL
    finally:
        with pytest.raises(pytest_flux.InstanceError):
            flux.stop()
