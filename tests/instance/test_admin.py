"""Draining nodes and stopping queues."""

from __future__ import annotations

import pytest

import pytest_flux


def test_drain_and_stop(engine):
    with pytest_flux.start(3, broker=engine, personality="job") as flux:
        flux.drain([1, 0], "fan")
        assert flux.resources["drain"]["0-1"]["reason"] == "fan"
        job = flux.submit(["true"])
        assert (job.wait(), job.info()["ranks"]) == (0, "2")
        flux.undrain("0-1")
        assert flux.resources["drain"] == {}
        with pytest.raises(pytest_flux.FluxError, match=r"drain\(7\)"):
            flux.drain(7)
        with pytest.raises(TypeError, match="expected a rank"):
            flux.drain([])
        with pytest.raises(ValueError, match="no named queues"):
            flux.stop_queue("debug")


def test_stop_one_queue(engine):
    with pytest_flux.start(broker=engine, conf={"queues": {"debug": {}, "batch": {}}}) as flux:
        flux.start_queue()
        flux.stop_queue("debug", "closed")
        stopped = flux.submit(["true"], queue="debug")
        assert flux.submit(["true"], queue="batch").wait() == 0
        assert "SCHED, waiting because queue debug is stopped (closed)" in stopped.story()
        flux.start_queue("debug")
        assert stopped.wait() == 0
        with pytest.raises(ValueError, match="did you mean 'debug'"):
            flux.stop_queue("debg")
