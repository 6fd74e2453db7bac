"""Where a step runs that a batch script submits after the warning signal."""

import pytest

from tests.parity.batch_jobs import submit

NODES = {"fake-resources": {"nnodes": 3, "cores-per-node": 2}}
FLUXION = {**NODES, "sched-fluxion-qmanager": {"queue-policy": "easy"}}

pytestmark = [pytest.mark.slow, pytest.mark.flux(broker="embedded", clock="manual", conf=FLUXION)]


def steps_of_trap(flux, directory, trap):
    """The status and ranks of each step that ``trap`` submits."""
    script = f"trap '{trap}; exit' USR1\nflux run -N3 sleep 10h &\nwait"
    job = submit(flux, directory, script, "-N3 -t1h --signal=USR1@5m")
    flux.wait_all()
    return [(step.status, step.ranks) for step in job.jobs[1:]]


@pytest.mark.parametrize("before", [":", "wait"])
def test_fluxion_chooses_a_departing_node(flux_instance, tmp_path, before):
    """The stand-in is never called, but that is no bypass, which would fail this test."""
    flux_instance.program("save", writes={"saved": ""})
    assert steps_of_trap(flux_instance, tmp_path, f"{before}; flux run -N1 save") == [("FAILED", [2])]
    assert not (tmp_path / "saved").exists()


@pytest.mark.flux(conf=NODES)
def test_the_simple_scheduler_chooses_the_first_node(flux_instance, tmp_path):
    assert steps_of_trap(flux_instance, tmp_path, "flux run -N1 sleep 60") == [("COMPLETED", [0])]


def test_the_nodes_have_gone_after_a_pause(flux_instance, tmp_path):
    assert steps_of_trap(flux_instance, tmp_path, "sleep 10; flux run -N1 true") == [("COMPLETED", [0])]


def test_the_nodes_have_gone_before_a_second_attempt(flux_instance, tmp_path):
    steps = steps_of_trap(flux_instance, tmp_path, "flux run -N1 true || flux run -N1 true")
    assert steps == [("FAILED", [2]), ("COMPLETED", [0])]


def test_a_signal_for_rank_0_alone_leaves_all_nodes(flux_instance, tmp_path):
    job = submit(flux_instance, tmp_path, "kill -USR1 $(flux getattr broker.pid)\nflux run -N3 true", "-N3 -t1h")
    flux_instance.wait_all()
    job.check()


@pytest.mark.flux(conf={**FLUXION, "fake-resources": {"nnodes": 200, "cores-per-node": 1}})
@pytest.mark.parametrize(
    ("reaction", "before", "statuses"),
    [
        ({"status": 0}, "wait", ["COMPLETED", "FAILED"]),
        ({"status": 0, "takes": "3m"}, "wait; sleep 10", ["FAILED", "COMPLETED"]),
    ],
    ids=["quick", "slow"],
)
def test_the_nodes_of_a_condensed_instance_depart_too(flux_instance, tmp_path, reaction, before, statuses):
    flux_instance.program("solver", takes="10h", on_signal={"USR1": reaction})
    script = f"trap '{before}; flux run -N1 true; exit' USR1\nflux run -N200 solver &\nwait"
    job = submit(flux_instance, tmp_path, script, "-N200 -t1h --signal=USR1@5m")
    flux_instance.wait_all()
    assert [step.status for step in job.jobs] == statuses
