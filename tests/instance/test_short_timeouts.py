"""Only a wait that allows no time at all gives the broker longer to respond."""

import threading

import pytest

import pytest_flux
from pytest_flux.client.connection import Rpc


@pytest.mark.slow
def test_a_short_timeout_is_not_extended(monkeypatch):
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit("true", urgency=0, flags="waitable")
        timeouts, thread = [], threading.get_ident()
        for name in ("get", "take"):
            original = getattr(Rpc, name)

            def record(rpc, timeout=None, original=original):
                # The watch for stuck tests sends its own requests from another thread.
                if threading.get_ident() == thread:
                    timeouts.append(timeout or 0)
                return original(rpc, timeout)

            monkeypatch.setattr(Rpc, name, record)
        kvs, jobs, broker = flux.kvs, flux.client.jobs, flux.brokers[0]
        for wait in (
            lambda: kvs.wait_create("missing", 0.05),
            lambda: kvs.wait_version(10**6, 0.05),
            lambda: jobs.wait(job.id, timeout=0.05),
            lambda: flux.wait_status("lost", timeout=0.05),
            lambda: broker.wait(0.05),
        ):
            timeouts.clear()
            with pytest.raises(TimeoutError):
                wait()
            assert max(timeouts, default=0) <= 0.05
