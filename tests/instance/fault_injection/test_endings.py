"""The end of a fault undoes what the fault did, and nothing that the test did."""

from __future__ import annotations

import pytest

import pytest_flux
from pytest_flux.faults import drain, hold, lose, refuse, stop_queue

QUEUES = {"queues": {name: {} for name in ("before", "during", "other")}}


def states(flux, key):
    return {name: flux.rpc("job-manager.queue-status", {"name": name})[key] for name in QUEUES["queues"]}


def test_nodes_that_the_test_has_drained(engine):
    with pytest_flux.start(4, broker=engine) as flux:
        flux.drain(0)
        flux.drain(1, "fan")
        flux.faults.add(drain(rank="0-3", lasts=None))
        flux.drain(2, "disk")
        with pytest.raises(pytest_flux.FluxError, match="already drained"):
            flux.drain([1, 3])
        flux.faults.end()
        reasons = {ranks: entry["reason"] for ranks, entry in flux.resources["drain"].items()}
        assert reasons == {"0": "", "1": "fan", "2": "disk"}


@pytest.mark.parametrize(
    ("kind", "key", "reason"), [(stop_queue, "start", {}), (refuse, "enable", {"reason": "mine"})]
)
def test_queues_that_the_test_has_closed(engine, kind, key, reason):
    def close(name):
        # The arguments of `flux queue` differ between releases.
        flux.rpc(f"job-manager.queue-{key}", {"name": name, key: False, "all": False, **reason})

    with pytest_flux.start(broker=engine, conf=QUEUES) as flux:
        flux.start_queue()
        close("before")
        flux.faults.add(kind(lasts=None), kind(lasts=None))
        assert not any(states(flux, key).values())
        close("during")
        flux.faults.end()
        assert states(flux, key) == {"before": False, "during": False, "other": True}


def test_a_queue_opens_with_its_last_fault():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        start = flux.clock.now().timestamp()
        flux.faults.add(stop_queue(lasts="1h"), stop_queue(at="30m", lasts="1h"))
        job = flux.submit_mock("1m")
        flux.clock.advance("1d")
        assert job.info()["t_run"] - start == 5400


@pytest.mark.slow
def test_a_broker_that_the_test_has_killed():
    settings = {"attrs": {"tbon.topo": "kary:0"}, "exit_timeout": 600}
    with pytest_flux.start(3, broker="embedded", clock="manual", **settings) as flux:
        flux.kill(1)
        flux.brokers[1].wait()
        flux.faults.add(lose(rank=1), lose(rank="1-2", lasts="1h"), lose(rank=2, lasts="2h"))
        flux.clock.advance("1h")
        assert [broker.is_running for broker in flux.brokers] == [True, False, False]
        flux.clock.advance("1h")
        assert [broker.is_running for broker in flux.brokers] == [True, False, True]


def test_a_job_that_the_test_has_held(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"], urgency=0)
        job.wait_event("priority")
        flux.faults.add(hold(job=job, lasts=None))
        flux.faults.end()
        assert job.info()["urgency"] == 0
