"""The limits that hold a job in DEPEND until the user's other jobs make room (flux-accounting's mf_priority.cpp).

The plugin looks at the limits when a job is submitted, and again when a job of the same bank starts or finishes. It
counts jobs that are running at that moment, not those that are about to. So a burst of jobs on an idle site can
exceed the limit on running jobs, and several held jobs can be released into the same free nodes. We do the same,
because code that relies on these limits being exact would fail on the cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.job_state import RUN, SCHED

if TYPE_CHECKING:
    from pytest_flux.protocol.banks import Bank, BankQueue


# What the jobs that one pass has released will use: running jobs by queue (None for the whole bank), and the
# amounts in SCHED by dependency and queue.
Released = Counter[str | tuple[str, str | None] | None]


class Demand(NamedTuple):
    """The queue of a job ('' for none), and its size as flux-accounting counts it."""

    queue: str
    nodes: int
    cores: int


class Limit(NamedTuple):
    """A bound on the ``unit`` ("jobs", "nodes" or "cores") of the jobs in ``states``, in one queue or in the bank.

    ``column`` is the field of the Bank or BankQueue that holds the bound.
    """

    dependency: str
    is_per_queue: bool
    states: tuple[int, ...]
    unit: str
    column: str


LIMITS = (
    Limit("max-run-jobs-queue", True, (RUN,), "jobs", "max_running_jobs"),
    Limit("max-sched-jobs-queue-limit", True, (SCHED,), "jobs", "max_sched_jobs"),
    Limit("max-sched-nodes-queue-limit", True, (SCHED, RUN), "nodes", "max_sched_nodes_per_assoc"),
    Limit("max-sched-cores-queue-limit", True, (SCHED, RUN), "cores", "max_sched_cores_per_assoc"),
    Limit("max-resources-queue", True, (RUN,), "nodes", "max_nodes_per_assoc"),
    Limit("max-running-jobs-user-limit", False, (RUN,), "jobs", "max_running_jobs"),
    Limit("max-sched-jobs-user-limit", False, (SCHED,), "jobs", "max_sched_jobs"),
    Limit("max-resources-user-limit", False, (RUN,), "nodes", "max_nodes"),
    Limit("max-resources-user-limit", False, (RUN,), "cores", "max_cores"),
)
"""The limits of a site that declares no release, in the order in which the plugin adds the dependencies."""

DEPENDENCIES = tuple(dict.fromkeys(limit.dependency for limit in LIMITS))


def limits_of_site() -> list[Limit]:
    """The limits that the site's release enforces.

    A site that sets ``max_nodes_per_assoc`` probably has a release that enforces it, unless it declares a newer one.
    """
    states: dict[str, tuple[int, ...]] = {}
    if not site_environ.has(changes.RUNNING_JOBS_COUNT_AS_SCHEDULED):
        states["max_sched_nodes_per_assoc"] = states["max_sched_cores_per_assoc"] = (SCHED,)
    if site_environ.declares(changes.ONE_QUEUE_NODE_LIMIT):
        states["max_nodes_per_assoc"] = ()
    elif site_environ.declares(changes.QUEUE_NODES_COUNT_SCHEDULED):
        states["max_nodes_per_assoc"] = (SCHED, RUN)
    limits = (limit._replace(states=states.get(limit.column, limit.states)) for limit in LIMITS)
    return [limit for limit in limits if limit.states]


class Usage:
    """What the active jobs of one bank use, and the jobs that its limits hold."""

    def __init__(self, bank: Bank, queues: dict[str, BankQueue]) -> None:
        self.bank = bank
        self.queues = queues
        self.active = 0
        self._limits = limits_of_site()
        # By queue (None for the whole bank), state and unit.
        self._used: Counter[tuple[str | None, int, str]] = Counter()
        self._held: dict[int, tuple[Demand, list[str]]] = {}
        # The priorities of the held jobs. Sorting is rare, because the jobs of a sweep have the same priority.
        self._priorities: dict[int, int] = {}
        self._is_sorted = True
        # The number of held jobs with each demand and dependency. A sweep has thousands of jobs but few such kinds.
        self._kinds: dict[tuple[Demand, str], int] = {}

    @property
    def running(self) -> int:
        """The number of jobs that have been given resources and are not inactive yet."""
        return self._used[None, RUN, "jobs"]

    def count(self, demand: Demand, state: int, sign: int) -> None:
        """Add (``sign`` 1) or subtract (-1) an active job in ``state``."""
        self.active += sign
        for queue in (None, demand.queue):
            for unit, amount in _amounts_by_unit(demand).items():
                self._used[queue, state, unit] += sign * amount

    def exceeded(self, demand: Demand, released: Released | None = None) -> list[str]:
        """The dependencies of the limits that a job would exceed, counting the jobs that were just ``released``."""
        found = []
        for limit in self._limits:
            queue = demand.queue if limit.is_per_queue else None
            bounds = self.bank if queue is None else self.queues.get(queue)
            total = sum(self._used[queue, state, limit.unit] for state in limit.states)
            total += _amounts_by_unit(demand)[limit.unit]
            if released and limit.column == "max_running_jobs":
                total += released[queue]
            elif released:
                total += released[limit.dependency, queue]
            if bounds is not None and total > getattr(bounds, limit.column) and limit.dependency not in found:
                found.append(limit.dependency)
        return found

    def hold(self, jobid: int, demand: Demand, dependencies: list[str], priority: int = 0) -> None:
        """Remember a job that waits for these dependencies."""
        self._priorities[jobid] = priority
        if self._held and self._place(jobid) < self._place(next(reversed(self._held))):
            self._is_sorted = False
        self._held[jobid] = demand, list(dependencies)
        for dependency in dependencies:
            self._kinds[demand, dependency] = self._kinds.get((demand, dependency), 0) + 1

    def _place(self, jobid: int) -> tuple[int, int]:
        return -self._priorities[jobid], jobid

    def forget(self, jobid: int) -> list[str]:
        """Forget a job, and return the dependencies for which it was held."""
        dependencies = list(self._held[jobid][1]) if jobid in self._held else []
        for dependency in dependencies:
            self._drop_dependency(jobid, dependency)
        return dependencies

    def release(self, remove: Callable[[int, str], None]) -> None:
        """Call ``remove`` with each job and dependency whose limit has room now, by priority and then age."""
        released: Released = Counter()
        for jobid, demand, dependencies in self._held_jobs_while_room(released):
            exceeded = self.exceeded(demand, released)
            cleared = [dependency for dependency in dependencies if dependency not in exceeded]
            waiting = self._used[None, SCHED, "jobs"]
            for dependency in cleared:
                self._drop_dependency(jobid, dependency)
                remove(jobid, dependency)
            if dependencies:
                continue
            released[None] += "max-running-jobs-user-limit" in cleared
            released[demand.queue] += "max-run-jobs-queue" in cleared
            if self._used[None, SCHED, "jobs"] == waiting:
                # The job has other dependencies. It takes its room in SCHED anyway, until the end of this pass.
                self._reserve_room(released, demand, cleared)

    def _held_jobs_while_room(self, released: Released) -> Iterator[tuple[int, Demand, list[str]]]:
        """Yield the held jobs until no kind of job can lose a dependency, so that a long backlog costs nothing."""

        def has_room() -> bool:
            return any(dependency not in self.exceeded(demand, released) for demand, dependency in self._kinds)

        if not has_room():
            return
        if not self._is_sorted:
            self._held = {jobid: self._held[jobid] for jobid in sorted(self._held, key=self._place)}
            self._is_sorted = True
        for jobid in list(self._held):
            if jobid in self._held:
                demand, dependencies = self._held[jobid]
                before = len(dependencies)
                yield jobid, demand, dependencies
                if len(dependencies) < before and not has_room():
                    return

    def _drop_dependency(self, jobid: int, dependency: str) -> None:
        demand, dependencies = self._held[jobid]
        dependencies.remove(dependency)
        if not dependencies:
            del self._held[jobid], self._priorities[jobid]
        self._kinds[demand, dependency] -= 1
        if not self._kinds[demand, dependency]:
            del self._kinds[demand, dependency]

    def _reserve_room(self, released: Released, demand: Demand, cleared: list[str]) -> None:
        for limit in self._limits:
            if SCHED in limit.states and limit.dependency in cleared:
                queue = demand.queue if limit.is_per_queue else None
                released[limit.dependency, queue] += _amounts_by_unit(demand)[limit.unit]


def _amounts_by_unit(demand: Demand) -> dict[str, int]:
    return {"jobs": 1, "nodes": demand.nodes, "cores": demand.cores}
