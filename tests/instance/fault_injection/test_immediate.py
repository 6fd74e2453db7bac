"""Flux shows the effect of a fault without a trigger when ``add()`` returns."""

from __future__ import annotations

from unittest import mock

import pytest

import pytest_flux
from pytest_flux.client.resources import Resources
from pytest_flux.faults import drain, lose, preempt, time_out
from pytest_flux.instance.fault_injection import injector
from tests.findings.support import recorded

pytestmark = pytest.mark.slow


def start(engine, size):
    """Pedantic mode delays the loss of a node every time."""
    return pytest_flux.start(size, broker=engine, pedantic=engine == "embedded", attrs={"tbon.topo": "kary:0"})


def test_a_lost_node_is_down(engine):
    with recorded() as found, start(engine, 3) as flux:
        flux.faults.add(lose(rank=1, lasts=None))
        assert list(Resources(flux.client).list().up) == [0, 2]
        # The resource list shows a drained node as down anyway.
        flux.faults.add(drain(rank=2, lasts=None), lose(rank=2, lasts=None))
        assert flux.resources["offline"] == "1-2"
    assert "race-lost" not in [each.code for each in found]


def test_a_node_that_the_test_has_just_killed_is_down():
    with start("embedded", 2) as flux:
        flux.brokers[1].kill()
        flux.faults.add(lose(rank=1, lasts=None))
        assert flux.resources["offline"] == "1"


def test_faults_of_one_call_do_not_wait_for_each_other(monkeypatch):
    with start("embedded", 3) as flux:
        running = []
        monkeypatch.setattr(lose, "wait_until_visible", lambda *_: running.append(flux.brokers[2].is_running))
        flux.faults.add(lose(rank=1, lasts=None), lose(rank=2, lasts=None), lose(rank=0, at="1h"), optional=True)
        assert running == [False, False]


def test_no_wait_without_rank_0(monkeypatch):
    monkeypatch.setattr(lose, "wait_until_visible", wait := mock.Mock())
    with start("embedded", 2) as flux:
        flux.faults.add(lose(rank=0, lasts=None))
    assert not wait.called


def test_no_wait_while_a_broker_is_suspended(monkeypatch):
    monkeypatch.setattr(lose, "wait_until_visible", wait := mock.Mock())
    with start("embedded", 3) as flux:
        flux.brokers[2].stop()
        flux.faults.add(lose(rank=1, lasts=None))
        flux.brokers[2].cont()
    assert not wait.called


def test_the_wait_is_bounded(monkeypatch):
    monkeypatch.setattr(injector, "_EFFECT_TIMEOUT", 0.1)
    with pytest_flux.start(3, broker="embedded", attrs={"tbon.topo": "kary:1"}) as flux:
        # Only the parent can notice the loss, and the fixture does not know about this suspension.
        flux.brokers[1].send_signal("STOP")
        flux.faults.add(lose(rank=2, lasts=None))
        offline = flux.resources["offline"]
        flux.brokers[1].cont()
    assert offline == ""


def test_a_loss_without_a_resource_service():
    with pytest_flux.start(2, broker="embedded", personality="kvs") as flux:
        flux.faults.add(lose(rank=1, lasts=None))
        assert not flux.brokers[1].is_running


@pytest.mark.parametrize(("kind", "name"), [(preempt, "preempt"), (time_out, "timeout")])
def test_a_job_has_its_exception(engine, kind, name):
    with start(engine, 1) as flux:
        job = flux.submit(["sleep", "1000"])
        job.wait_event("start")
        flux.faults.add(kind(job=job))
        assert flux.client.jobs.so_far(job.id).fatal_exception == name
