"""The policies of the scheduler, against what the literature defines, by hand and by brute force."""

from __future__ import annotations

import itertools
import math
import time

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.plan import Plan
from pytest_flux.embedded.broker.jobs.resource_pool import Need, ResourcePool
from pytest_flux.embedded.broker.jobs.scheduler import Grant, Scheduler
from pytest_flux.protocol.resource_set import Node, ResourceSet
from tests.embedded.broker.jobs.played import StoppedClock, jobspec
from tests.embedded.broker.jobs.reference_scheduler import NODES, Reference, Wanted


class Simulation:
    """Jobs on nodes, by the scheduler itself: when each has started, and on which nodes."""

    def __init__(
        self, policy: str, nodes: int, wanted: list[Wanted], depth: int | None = None, cores: int = 1
    ) -> None:
        self.clock = StoppedClock()
        self.clock.now = 0.0
        self.scheduler = Scheduler(self.clock, self._allocated, self._denied, lambda job, annotations: None)
        self.scheduler.configure(policy, depth)
        self.scheduler.pool = ResourcePool(
            ResourceSet({rank: Node(f"n{rank}", (1 << cores) - 1, 0) for rank in range(nodes)})
        )
        self.wanted = wanted
        self.cores = cores
        self.starts: dict[int, float] = {}
        self.ranks: dict[int, frozenset[int]] = {}
        self.promises: dict[int, list[float]] = {}
        self._jobs = [self._job(number) for number in range(len(wanted))]
        self._run()

    def _job(self, number: int) -> Job:
        wanted = self.wanted[number]
        job = Job(number, jobspec(nodes=wanted.nodes, cores=self.cores, duration=wanted.limit))
        job.priority = wanted.priority
        return job

    def _allocated(self, job: Job, grant: Grant) -> None:
        self.starts[job.id] = self.clock.now
        self.ranks[job.id] = frozenset(grant.resources)

    def _denied(self, job: Job, note: str) -> None:
        raise AssertionError((job.id, note))

    def _run(self) -> None:
        submissions = sorted(range(len(self.wanted)), key=lambda number: (self.wanted[number].submit, number))
        while len(self.starts) < len(self.wanted) or self._running():
            moments = [self.wanted[number].submit for number in submissions] + [end for end, _ in self._running()]
            self.clock.now = min(moment for moment in moments if moment >= self.clock.now)
            for end, number in self._running():
                if end <= self.clock.now:
                    self.scheduler.free(self._jobs[number])
                    self._jobs[number].state = 0
            while submissions and self.wanted[submissions[0]].submit <= self.clock.now:
                self.scheduler.add(self._jobs[submissions.pop(0)])
            self.scheduler.schedule()

    def _running(self) -> list[tuple[float, int]]:
        return sorted(
            (start + self.wanted[number].runtime, number)
            for number, start in self.starts.items()
            if self._jobs[number].state
        )


def starts(policy: str, nodes: int, *wanted: Wanted, depth: int | None = None) -> list[float]:
    """When each job starts."""
    found = Simulation(policy, nodes, list(wanted), depth).starts
    return [found[number] for number in range(len(wanted))]


# A wide job waits for a long one; behind it wait short, narrow and long ones.
EXAMPLE = (
    Wanted(0, 6, 10, 10),
    Wanted(0, 2, 20, 20),
    Wanted(1, 8, 10, 10),
    Wanted(2, 2, 8, 8),
    Wanted(3, 2, 100, 100),
    Wanted(4, 6, 5, 5),
)


@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        # Strictly one after another.
        ("fcfs", [0, 0, 20, 30, 30, 38]),
        # The short narrow job ends before the wide one can begin. The long one would delay it.
        ("easy", [0, 0, 20, 10, 30, 30]),
        ("conservative", [0, 0, 20, 10, 30, 30]),
    ],
)
def test_each_policy_gives_the_expected_start_times(policy: str, expected: list[float]) -> None:
    """Job 2 needs all 8 nodes and must wait until t=20. From t=10, 6 idle nodes are available for backfilling."""
    assert starts(policy, 8, *EXAMPLE) == expected


def test_backfill_starts_a_long_job_on_nodes_that_the_head_job_does_not_need() -> None:
    wanted = (Wanted(0, 3, 10, 10), Wanted(1, 3, 10, 10), Wanted(2, 1, 1000, 1000), Wanted(3, 1, 1000, 1000))
    assert starts("easy", 4, *wanted) == [0, 10, 2, 20]
    assert starts("conservative", 4, *wanted) == [0, 10, 2, 20]
    assert starts("fcfs", 4, *wanted) == [0, 10, 10, 20]


def test_easy_may_delay_what_conservative_does_not() -> None:
    """EASY backfills job 3 although that delays job 2, which is second in the queue. Conservative does not."""
    wanted = (Wanted(0, 3, 20, 20), Wanted(1, 2, 20, 20), Wanted(2, 2, 20, 20), Wanted(3, 1, 30, 30))
    assert starts("easy", 4, *wanted) == [0, 20, 33, 3]
    assert starts("conservative", 4, *wanted) == [0, 20, 20, 40]


def test_priorities_come_before_age() -> None:
    wanted = (Wanted(0, 2, 10, 10), Wanted(1, 2, 10, 10), Wanted(2, 2, 10, 10, priority=31))
    for policy in ("fcfs", "easy", "conservative"):
        assert starts(policy, 2, *wanted) == [0, 20, 10]


def test_the_depth_bounds_what_is_tried() -> None:
    wanted = (Wanted(0, 1, 10, 10), Wanted(1, 2, 10, 10), Wanted(1, 2, 10, 10), Wanted(1, 1, 5, 5))
    for policy in ("easy", "conservative"):
        assert starts(policy, 2, *wanted, depth=2) == [0, 10, 20, 1]
        assert starts(policy, 2, *wanted, depth=1) == [0, 10, 20, 30]


JOBS = st.lists(
    st.builds(
        lambda submit, nodes, limit, early: Wanted(submit, nodes, limit, max(1, limit - early)),
        st.integers(0, 10),
        st.integers(1, NODES),
        st.integers(1, 8),
        st.integers(0, 3),
    ),
    min_size=1,
    max_size=8,
)


def _check_sanity(simulation: Simulation) -> None:
    """No job starts before its time, and no node is held twice."""
    wanted, begun = simulation.wanted, simulation.starts
    for number, job in enumerate(wanted):
        assert begun[number] >= job.submit
        assert len(simulation.ranks[number]) == job.nodes
    for one, other in itertools.combinations(range(len(wanted)), 2):
        if begun[one] < begun[other] + wanted[other].runtime and begun[other] < begun[one] + wanted[one].runtime:
            assert not simulation.ranks[one] & simulation.ranks[other]


@settings(max_examples=60, deadline=None)
@given(st.sampled_from(["fcfs", "easy", "conservative"]), JOBS, st.sampled_from([1, 2]))
def test_no_job_is_early_and_no_node_is_held_twice(policy: str, wanted: list[Wanted], cores: int) -> None:
    _check_sanity(Simulation(policy, NODES, wanted, cores=cores))


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(st.sampled_from([("fcfs", 1), ("fcfs", 2), ("easy", 1), ("easy", 2), ("conservative", 1)]), JOBS)
def test_start_times_match_a_brute_force_scheduler(choice: tuple[str, int], wanted: list[Wanted]) -> None:
    """Conservative backfill is compared on single-core nodes only: with more cores it reserves specific nodes."""
    policy, cores = choice
    wanted = sorted(wanted)
    assert Simulation(policy, NODES, wanted, cores=cores).starts == Reference(policy, wanted).starts


@pytest.mark.slow
@settings(max_examples=60, deadline=None)
@given(JOBS)
def test_easy_never_delays_the_heads_reservation(wanted: list[Wanted]) -> None:
    """A job at the head of the queue starts no later than any start time that was estimated for it."""

    class Watching(Simulation):
        def _run(self) -> None:
            self.scheduler._annotate = lambda job, annotations: self.promises.setdefault(job.id, []).append(
                annotations["sched"].get("t_estimate", math.inf)
            )
            super()._run()

    simulation = Watching("easy", NODES, sorted(wanted))
    for number, promised in simulation.promises.items():
        assert simulation.starts[number] <= min(promised)


NEEDS = st.one_of(
    st.builds(Need, st.just(0), st.integers(1, 6), st.integers(1, 3), st.integers(0, 1)),
    st.builds(
        lambda nodes, slots, cores, gpus, exclusive: Need(nodes, nodes * slots, cores, gpus, exclusive),
        *(st.integers(1, 3), st.integers(1, 2), st.integers(1, 2), st.integers(0, 1), st.booleans()),
    ),
)


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(st.integers(1, 5), st.integers(0, 2)), min_size=1, max_size=5), st.lists(NEEDS, max_size=8))
@pytest.mark.slow
def test_an_empty_plan_reserves_the_same_resources_as_the_pool_finds(
    sizes: list[tuple[int, int]], needs: list[Need]
) -> None:
    nodes = {rank: Node(f"n{rank}", (1 << cores) - 1, (1 << gpus) - 1) for rank, (cores, gpus) in enumerate(sizes)}
    pool = ResourcePool(ResourceSet(nodes))
    for need in needs:
        expected = pool.find(need)
        reserved = Plan(pool, 0.0, [(10.0, pool.allocated())]).reserve(need, (1 << len(sizes)) - 1, 5.0)
        if expected is None:
            assert reserved is None or reserved == (10.0, None)
        else:
            assert reserved == (0.0, expected)
            pool.take(expected)


@pytest.mark.slow
def test_plans_for_thousands_of_nodes_cost_little() -> None:
    wanted = [Wanted(number, 1 + number * 1993 % 3000, 1000 + number % 7, 1000) for number in range(40)]
    begun = time.process_time()
    Simulation("conservative", 5000, wanted, cores=64)
    # Ten times as long if each node of each reservation is looked at for each job.
    assert time.process_time() - begun < 5.0


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.sampled_from(["easy", "conservative"]), JOBS, st.integers(0, 5))
def test_a_second_scheduling_pass_starts_no_more_jobs(policy: str, wanted: list[Wanted], mix: int) -> None:
    """A job that the first pass missed would have to wait until an unrelated event triggers another pass."""

    class Twice(Simulation):
        def _job(self, number: int) -> Job:
            job = super()._job(number)
            count, kind = self.wanted[number].nodes, (number + mix) % 3
            if kind:
                # Some jobs ask for slots of one or two cores, others for whole nodes.
                spec = jobspec(slots=count, cores=kind, duration=self.wanted[number].limit)
                job = Job(number, spec)
            else:
                job.jobspec["resources"][0]["exclusive"] = True
            job.priority = 16
            return job

        def _allocated(self, job: Job, grant: Grant) -> None:
            assert not self.is_second
            super()._allocated(job, grant)

        def _run(self) -> None:
            schedule = self.scheduler.schedule
            self.is_second = False

            def twice() -> None:
                schedule()
                self.is_second = True
                schedule()
                self.is_second = False

            self.scheduler.schedule = twice  # type: ignore[method-assign]
            super()._run()

    Twice(policy, NODES, sorted(wanted), depth=3, cores=4)
