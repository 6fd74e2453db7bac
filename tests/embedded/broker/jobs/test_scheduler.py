"""Who gets resources when: the scheduler alone, then within an instance, with constraints and queues."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.resource_pool import Infeasible, ResourcePool
from pytest_flux.embedded.broker.jobs.scheduler import Grant, Scheduler
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import RUN, SCHED
from pytest_flux.protocol.resource_set import Node, ResourceSet
from tests.embedded.broker.jobs.played import PlayedInstance, StoppedClock, jobspec, played_instance

_R = {"R_lite": [{"rank": "0", "children": {"core": "0-2"}}], "starttime": 0.0, "nodelist": ["node0"]}


class _Decisions:
    """A scheduler on ``ranks`` nodes of four cores, and what it decides."""

    def __init__(self, ranks: int = 2, policy: str | None = None) -> None:
        self.clock = StoppedClock()
        self.scheduler = Scheduler(self.clock, self._allocated, self._denied, self._annotate)
        nodes = {rank: Node(f"node{rank}", 0b1111, 0) for rank in range(ranks)}
        self.scheduler.pool = ResourcePool(ResourceSet(nodes))
        self.scheduler.configure(policy, None)
        self.allocated: dict[int, dict[str, Any]] = {}
        self.denied: dict[int, str] = {}
        self.estimates: dict[int, float | None] = {}
        self._ids = itertools.count(1)

    def _allocated(self, job: Job, grant: Grant) -> None:
        self.allocated[job.id] = {**grant.encode()["execution"], **grant.annotations()["sched"]}

    def _denied(self, job: Job, note: str) -> None:
        self.denied[job.id] = note

    def _annotate(self, job: Job, annotations: dict[str, Any]) -> None:
        self.estimates[job.id] = annotations["sched"]["t_estimate"]

    def add(self, priority: int = 16, **wanted: Any) -> Job:
        """Add a job; ``wanted`` as for ``jobspec``."""
        job = Job(next(self._ids), jobspec(**wanted))
        job.priority = priority
        self.scheduler.add(job)
        return job

    def schedule(self) -> list[int]:
        """The ids of the jobs that started in one pass, in that order."""
        before = len(self.allocated)
        self.scheduler.schedule()
        return list(self.allocated)[before:]


def test_priority_before_age() -> None:
    decisions = _Decisions(ranks=1)
    low, high, same = decisions.add(8, cores=4), decisions.add(20, cores=4), decisions.add(20, cores=4)
    assert [job.id for job in decisions.scheduler] == [high.id, same.id, low.id]
    assert decisions.schedule() == [high.id]
    decisions.scheduler.free(high)
    assert decisions.schedule() == [same.id]
    decisions.scheduler.remove(low)
    decisions.scheduler.free(same)
    assert decisions.schedule() == []


def test_the_end_of_an_allocation() -> None:
    decisions = _Decisions()
    timed, unlimited = decisions.add(duration=60), decisions.add()
    decisions.schedule()
    assert decisions.allocated[timed.id]["starttime"] == 1000.0
    assert decisions.allocated[timed.id]["expiration"] == 1060.0
    assert decisions.allocated[unlimited.id]["expiration"] == 0.0


def test_a_backfilled_job_ends_before_the_head_begins() -> None:
    decisions = _Decisions(policy="easy")
    running, head = decisions.add(cores=4, duration=100), decisions.add(nodes=2, cores=4, duration=10)
    exact, late = decisions.add(duration=100), decisions.add(duration=101)
    assert decisions.schedule() == [running.id, exact.id]
    assert decisions.allocated[exact.id]["backfill"] == f58(head.id)
    assert decisions.estimates == {head.id: 1100.0}
    decisions.clock.now = 1000.5
    assert decisions.schedule() == []
    decisions.scheduler.update_expiration(running, 1200.0)
    assert decisions.schedule() == [late.id]
    assert decisions.estimates == {head.id: 1200.0}


def test_no_backfill_if_the_head_waits_for_an_unlimited_job() -> None:
    decisions = _Decisions(policy="easy")
    running = decisions.add(cores=4)
    decisions.add(nodes=2, duration=10)
    decisions.add(duration=1)
    assert decisions.schedule() == [running.id]
    assert decisions.estimates == {}


@pytest.mark.parametrize(("policy", "started"), [("fcfs", []), ("easy", [3]), ("conservative", [3])])
def test_jobs_that_wait_for_a_drained_node_block_the_queue_only_under_fcfs(policy: str, started: list[int]) -> None:
    decisions = _Decisions(ranks=3, policy=policy)
    assert decisions.scheduler.pool is not None
    decisions.scheduler.pool.mark_down([2])
    decisions.add(nodes=3, duration=60)
    decisions.add(nodes=3, duration=60)
    decisions.add(nodes=1, duration=60)
    assert decisions.schedule() == started


@pytest.mark.parametrize(("policy", "started"), [("fcfs", [1]), ("easy", [1, 4, 7]), ("conservative", [1, 4, 7])])
def test_waiting_for_an_unlimited_job_blocks_backfill_only_on_the_nodes_needed(
    policy: str, started: list[int]
) -> None:
    """A job without a time limit runs on a node with property ``a``. Jobs can still start on the ``b`` nodes."""
    decisions = _Decisions(ranks=4, policy=policy)
    properties = {"a": frozenset({0, 1}), "b": frozenset({2, 3})}
    nodes = {rank: Node(f"node{rank}", 0b1111, 0) for rank in range(4)}
    decisions.scheduler.pool = ResourcePool(ResourceSet(nodes, properties))
    on_a, on_b = {"properties": ["a"]}, {"properties": ["b"]}
    decisions.add(nodes=1, cores=4, constraints=on_a)
    decisions.add(nodes=2, duration=60, constraints=on_a)
    decisions.add(nodes=1, duration=60, constraints=on_a)
    decisions.add(nodes=1, cores=4, duration=60, constraints=on_b)
    head = decisions.add(nodes=2, cores=4, duration=60, constraints=on_b)
    decisions.add(nodes=1, duration=61, constraints=on_b)
    decisions.add(nodes=1, duration=60)
    assert decisions.schedule() == started
    if policy != "fcfs":
        # The last one may have any node, and gets none that others wait for.
        assert decisions.allocated[7]["R_lite"][0]["rank"] == "3"
        assert decisions.estimates == {head.id: 1060.0}


@pytest.mark.parametrize("policy", ["easy", "conservative"])
def test_only_the_head_has_an_estimate(policy: str) -> None:
    decisions = _Decisions(policy=policy)
    decisions.add(nodes=2, cores=4, duration=100)
    first = decisions.add(nodes=2, duration=10)
    decisions.schedule()
    assert decisions.estimates == {first.id: 1100.0}
    urgent = decisions.add(20, nodes=2, duration=10)
    decisions.schedule()
    assert decisions.estimates == {first.id: None, urgent.id: 1100.0}


def test_what_never_fits_is_denied() -> None:
    decisions = _Decisions()
    wide, fits = decisions.add(nodes=3), decisions.add()
    assert decisions.schedule() == [fits.id]
    assert decisions.denied == {wide.id: "unsatisfiable request: need 3 node(s) with 1 cores each, only 2 eligible"}
    bad = decisions.add(constraints={"colour": ["red"]})
    assert "cannot parse jobspec" in decisions.denied[bad.id]
    with pytest.raises(Infeasible):
        decisions.scheduler.check(jobspec(nodes=3))


def test_resources_of_an_earlier_run() -> None:
    decisions = _Decisions(ranks=1)
    first = decisions.add(cores=3)
    decisions.schedule()
    again, elsewhere = _Decisions(ranks=1), _Decisions(ranks=0)
    first.set_resources({"version": 1, "execution": {**_R, "expiration": 1500.0}})
    again.scheduler.restore(first)
    second = again.add(cores=2)
    assert again.schedule() == []
    again.scheduler.free(first)
    assert again.schedule() == [second.id]
    with pytest.raises(ProtocolError, match="ranks not in resource pool"):
        elsewhere.scheduler.restore(first)


def test_resources_that_have_become_fewer() -> None:
    decisions = _Decisions(ranks=1)
    held = decisions.add(cores=1)
    lite = [{"rank": "0", "children": {"core": "0-7"}}]
    held.set_resources({"version": 1, "execution": {**_R, "R_lite": lite, "expiration": 0.0}})
    decisions.scheduler.remove(held)
    decisions.scheduler.restore(held)
    decisions.scheduler.free(held)
    waiting = [decisions.add(cores=4), decisions.add(cores=4)]
    assert decisions.schedule() == [waiting[0].id]


def test_without_resources() -> None:
    decisions = _Decisions()
    decisions.scheduler.pool = None
    decisions.add()
    assert decisions.schedule() == []
    decisions.scheduler.check(jobspec(nodes=99))


def _waits(flux: PlayedInstance, job_id: int) -> bool:
    flux.wait_state(job_id, SCHED)
    # Another job comes and goes, so that the scheduler has looked.
    probe = flux.submit(jobspec("true", nodes=9), urgency=31)
    flux.wait_end(probe)
    return flux.job(job_id).state == SCHED


def test_a_short_job_is_backfilled_if_it_does_not_delay_the_head_job(tmp_path: Path) -> None:
    with played_instance(tmp_path, ranks=2) as flux:
        flux.manager.scheduler.configure("easy", None)
        running = flux.submit(jobspec("sleep", cores=4, duration=100))
        flux.wait_state(running, RUN)
        head = flux.submit(jobspec("sleep", nodes=2, cores=4, duration=10))
        long, unlimited = flux.submit(jobspec("sleep", duration=200)), flux.submit(jobspec("sleep"))
        short = flux.submit(jobspec("sleep", duration=50))
        flux.wait_state(short, RUN)
        assert flux.job(short).annotations == {
            "sched": {"resource_summary": "rank1/core0", "backfill": f58(head)},
        }
        assert {flux.job(job_id).state for job_id in (head, long, unlimited)} == {SCHED}
        estimate = (flux.job(head).annotations or {})["sched"]["t_estimate"]
        assert estimate == pytest.approx(flux.job(running).facts.expiration)
        flux.executor.end(running, 0)
        flux.executor.end(short, 0)
        flux.wait_state(head, RUN)
        assert flux.job(head).annotations == {"sched": {"resource_summary": "rank[0-1]/core[0-3]"}}
        flux.executor.end(head, 0)
        flux.wait_state(unlimited, RUN)
        assert flux.executor.started == [running, short, head, long, unlimited]


def test_no_backfill_while_the_head_job_waits_for_a_job_without_time_limit(tmp_path: Path) -> None:
    with played_instance(tmp_path, ranks=2) as flux:
        flux.manager.scheduler.configure("easy", None)
        running = flux.submit(jobspec("sleep", cores=4))
        flux.wait_state(running, RUN)
        flux.submit(jobspec("sleep", nodes=2))
        assert _waits(flux, flux.submit(jobspec("sleep", duration=1)))


def test_host_and_rank_constraints_select_nodes_and_unsatisfiable_ones_are_rejected(tmp_path: Path) -> None:
    with played_instance(tmp_path, ranks=3) as flux:
        for constraint, ranks in (
            ({"ranks": ["2"]}, "2"),
            ({"hostlist": ["node1"]}, "1"),
            ({"not": [{"hostlist": ["node[0-1]"]}]}, "2"),
        ):
            job_id = flux.submit(jobspec("sleep", constraints=constraint))
            flux.wait_state(job_id, RUN)
            assert flux.job(job_id).facts.ranks == ranks
        impossible = flux.submit(jobspec(constraints={"properties": ["moon"]}))
        flux.wait_end(impossible)
        assert flux.job(impossible).exception_type == "alloc"
        with pytest.raises(FluxError, match="invalid hosts: host 'nowhere' not found"):
            flux.submit(jobspec(constraints={"hostlist": ["nowhere"]}))


def test_an_exclusive_job_waits_for_an_idle_node_and_gets_all_its_cores(tmp_path: Path) -> None:
    with played_instance(tmp_path, ranks=2) as flux:
        small = flux.submit(jobspec("sleep"))
        flux.wait_state(small, RUN)
        spec = jobspec("sleep", nodes=1)
        spec["resources"][0]["exclusive"] = True
        whole, waiting = flux.submit(spec), flux.submit(spec)
        flux.wait_state(whole, RUN)
        assert flux.job(whole).facts.ncores == 4
        assert flux.job(whole).facts.ranks == "1"
        assert _waits(flux, waiting)
        flux.executor.end(small, 0)
        flux.wait_state(waiting, RUN)


def test_a_down_node_is_not_allocated_until_it_is_up_again(tmp_path: Path) -> None:
    with played_instance(tmp_path, ranks=2) as flux:
        flux.pool.mark_down([1])
        both = flux.submit(jobspec("sleep", nodes=2))
        assert _waits(flux, both)
        flux.pool.mark_up([1])
        flux.manager.alloc.plan()
        flux.wait_state(both, RUN)


def test_the_anonymous_queue_can_be_stopped_started_and_disabled(tmp_path: Path) -> None:
    with played_instance(tmp_path) as flux:
        assert flux.rpc("job-manager.queue-list")["queues"] == []
        stop = {"start": False, "reason": "lunch", "all": False}
        flux.rpc("job-manager.queue-start", stop)
        assert flux.rpc("job-manager.queue-status", {}) == {"enable": True, "start": False, "stop_reason": "lunch"}
        job_id = flux.submit(jobspec("sleep"))
        assert _still(flux, job_id)
        flux.rpc("job-manager.queue-start", {**stop, "start": True})
        flux.wait_state(job_id, RUN)
        with pytest.raises(FluxError, match="reason is required"):
            flux.rpc("job-manager.queue-enable", {"enable": False, "all": False})
        flux.rpc("job-manager.queue-enable", {"enable": False, "reason": "closed", "all": False})
        with pytest.raises(FluxError, match="job submission is disabled: closed"):
            flux.submit(jobspec())
        with pytest.raises(FluxError, match="'x' is not a valid queue"):
            flux.rpc("job-manager.queue-status", {"name": "x"})


def _still(flux: PlayedInstance, job_id: int) -> bool:
    flux.wait_state(job_id, SCHED)
    flux.rpc("job-manager.alloc-query")
    return flux.job(job_id).state == SCHED


def test_named_queues_are_initially_stopped_and_only_pending_jobs_can_change_queue(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # These nodes have no properties, and only older releases take the name of a host for one.
    monkeypatch.setenv("PYTEST_FLUX_SITE_VERSION", "0.83.0")
    config = {"queues": {"a": {}, "b": {"requires": ["node1"]}}}
    with played_instance(tmp_path, config) as flux:
        assert flux.rpc("job-manager.queue-list")["queues"] == ["a", "b"]
        with pytest.raises(FluxError, match="no queue specified"):
            flux.submit(jobspec())
        with pytest.raises(FluxError, match="Use --all"):
            flux.rpc("job-manager.queue-start", {"start": True, "all": False})
        first, second = (flux.submit(jobspec("sleep", queue="a")) for _ in range(2))
        assert _still(flux, first)
        flux.rpc("job-manager.update", {"id": second, "updates": {"attributes.system.queue": "b"}})
        assert flux.job(second).jobspec["attributes"]["system"]["constraints"] == {"properties": ["node1"]}
        flux.rpc("job-manager.queue-start", {"start": True, "all": True})
        flux.wait_state(first, RUN)
        flux.wait_state(second, RUN)
        assert flux.job(second).facts.ranks == "1"
        with pytest.raises(FluxError, match="update of queue for running job not supported"):
            flux.rpc("job-manager.update", {"id": second, "updates": {"attributes.system.queue": "a"}})
        queues = {entry["name"]: entry for entry in flux.rpc("job-list.job-stats")["queues"]}
        assert (queues["a"]["job_states"]["run"], queues["b"]["job_states"]["run"]) == (1, 1)


def _conf(policy: str, **more: Any) -> dict[str, Any]:
    """Two nodes with a core each, and a policy."""
    return {
        "fake-resources": {"nnodes": 2, "cores-per-node": 1},
        "sched-simple": {"queue-policy": policy, **more},
    }


def test_a_new_configuration_is_obeyed_at_once() -> None:
    with pytest_flux.start(broker="embedded", clock="manual", conf=_conf("fcfs")) as instance:
        for nodes in (1, 2):
            instance.submit_mock("1h", nodes=nodes, num_tasks=nodes, time_limit="1h")
        short = instance.submit_mock("1m", time_limit="1m")
        instance.clock.advance("1m")
        assert "t_run" not in short.info()
        instance.rpc("config.load", _conf("easy"))
        assert short.info()["t_run"] == instance.clock.now().timestamp()


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["easy", "conservative"])
def test_extending_a_running_job_lets_a_longer_job_backfill(policy: str) -> None:
    """The extension postpones the job at the head of the queue, so the longer job no longer delays it."""
    with pytest_flux.start(broker="embedded", clock="manual", conf=_conf(policy)) as instance:
        running = instance.submit_mock("1h", time_limit="1h")
        instance.submit_mock("1h", nodes=2, num_tasks=2, time_limit="1h")
        waiting = instance.submit_mock("2h", time_limit="2h")
        instance.clock.advance("1m")
        assert "t_run" not in waiting.info()
        instance.run(f"flux update {running.id} duration=3h", check=True)
        waiting.wait_event("start")
        assert waiting.info()["t_run"] == instance.clock.now().timestamp()


@pytest.mark.slow
def test_unlimited_queue_depth_backfills_jobs_beyond_the_default_depth() -> None:
    """The default depth is 128. It can be changed in the configuration or with a module argument."""
    with pytest_flux.start(broker="embedded", clock="manual", conf=_conf("easy")) as instance:
        for nodes in (1, *[2] * 130):
            instance.submit_mock("1h", nodes=nodes, num_tasks=nodes, time_limit="1h")
        short = [instance.submit_mock("1m", time_limit="1m") for _ in range(2)]
        instance.clock.advance("1m")
        assert ["t_run" in job.info() for job in short] == [False, False]
        instance.rpc("config.load", _conf("easy", **{"queue-depth": "unlimited"}))
        assert ["t_run" in job.info() for job in short] == [True, False]
        instance.rpc("config.load", _conf("easy"))
        instance.clock.advance("1m")
        assert "t_run" not in short[1].info()
        instance.rpc("module.remove", {"name": "sched-simple"})
        instance.rpc("module.load", {"path": "sched-simple", "args": ["queue-depth=unlimited"]})
        assert "t_run" in short[1].info()
        for depth in (0, True, "x"):
            with pytest.raises(FluxError, match=r"queue-depth=.* must be a positive integer or 'unlimited'"):
                instance.rpc("config.load", _conf("easy", **{"queue-depth": depth}))
