"""``lose(step=)``."""

from __future__ import annotations

from datetime import timedelta

import pytest

import pytest_flux
from pytest_flux.faults import kill, lose, preempt, time_out
from pytest_flux.instance.fault_injection.kinds import KINDS

NODES = {"fake-resources": {"nnodes": 8}}


@pytest.fixture
def site():
    with pytest_flux.start(broker="embedded", clock="manual", conf=NODES) as flux:
        flux.program("solver", takes="20m")
        yield flux


def batch(flux, script, options=""):
    """Run a script on the last four nodes, so that its ranks differ from those outside."""
    command = f"flux batch -N4 --requires=rank:4-7 --output=none {options}"
    flux.run(command, input=f"#!/bin/sh\n{script}\n", check=True)
    return flux.wait_all()[-1]


def lost(flux):
    return flux.resources["offline"]


@pytest.mark.slow
@pytest.mark.parametrize(("node", "rank"), [(None, "6"), (0, "5"), (-1, "6")])
def test_step_loses_a_node_and_the_job_goes_on(site, node, rank):
    site.faults.add(lose(step=2, node=node, after="5m", lasts=None))
    job = batch(site, "flux run solver; flux run -N2 --requires=rank:1-2 solver; flux run -N3 solver")
    assert [step.status for step in job.jobs] == ["COMPLETED", "FAILED", "COMPLETED"]
    assert abs(job.jobs[1].runtime - timedelta(minutes=5)) < timedelta(seconds=10)
    assert (job.status, lost(site), site.faults.missed) == ("COMPLETED", rank, [])


@pytest.mark.slow
def test_node_with_children_is_spared(site):
    """In this tree, the job's rank 2 is the parent of rank 3, and rank 1 has no children."""
    site.faults.add(lose(step=1, after="5m", lasts=None))
    job = batch(site, "flux run -N2 --requires=rank:1-2 solver; true", "--broker-opts=-Stbon.topo=binomial")
    assert (job.status, lost(site)) == ("COMPLETED", "5")


@pytest.mark.slow
def test_step_on_the_first_node_takes_the_job_down(site):
    site.faults.add(lose(job=1, step="solver", after="5m", lasts=None))
    job = batch(site, "flux run --requires=rank:0 solver; true")
    assert (job.status, lost(site)) == ("FAILED", "4")


@pytest.mark.slow
def test_step_of_a_step(site):
    site.faults.add(lose(step="solver", after="5m", lasts=None))
    job = batch(site, "flux alloc -N3 --requires=rank:1-3 flux run -N1 --requires=rank:1 solver; true")
    assert (job.status, job.jobs[0].jobs[0].status, lost(site)) == ("COMPLETED", "FAILED", "6")


@pytest.mark.slow
def test_equal_faults_hit_successive_steps(site):
    site.faults.add(*[lose(step="solver", after="5m", lasts=None)] * 2)
    job = batch(site, "for attempt in 1 2 3; do flux run -N2 solver; done")
    assert [step.status for step in job.jobs] == ["FAILED", "FAILED", "COMPLETED"]


@pytest.mark.slow
def test_brokers_on_one_host():
    with pytest_flux.start(3, broker="embedded") as flux:
        with flux.allocation(nodes=2, requires="rank:1-2") as job:
            flux.run("flux submit -N2 --wait-event=start sleep 600", check=True)
            flux.faults.add(lose(step=job.wait_job(1), lasts=None))
            assert job.jobs[0].wait().status == "FAILED"
        assert [broker.is_running for broker in flux.brokers] == [True, True, False]


@pytest.mark.slow
def test_rank_0_is_not_lost_by_accident():
    with pytest_flux.start(broker="embedded") as flux, flux.allocation() as job:
        flux.run("flux submit --wait-event=start sleep 600", check=True)
        with pytest.raises(ValueError, match="this selects rank 0"):
            flux.faults.add(lose(step=1))
        with pytest.raises(ValueError, match="node=1 is out of range"):
            flux.faults.add(lose(step=1, node=1))
        assert job.jobs[0].state == "RUN"


@pytest.mark.slow
@pytest.mark.system_flux
def test_real_brokers_are_rejected(system_flux):
    with (
        pytest_flux.start(broker=system_flux) as flux,
        pytest.raises(pytest_flux.FluxError, match=r"lose\(step=1\) needs embedded brokers"),
    ):
        flux.faults.add(lose(step=1))


@pytest.mark.parametrize("keywords", [{}, {"rank": 1, "step": 1}, {"queue": "a", "job": 1, "step": 1}], ids=repr)
def test_invalid_selection(keywords):
    with pytest.raises(TypeError, match="exactly one of rank=, host=, queue=, job= and step="):
        lose(**keywords)


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind not in (kill, lose, preempt, time_out)])
def test_other_faults_name_those_that_take_a_step(kind):
    with pytest.raises(TypeError, match=rf"^{kind.__name__}\(step=1\): ") as caught:
        kind(step=1)
    assert "kill(), lose(), preempt() or time_out()" in str(caught.value)
