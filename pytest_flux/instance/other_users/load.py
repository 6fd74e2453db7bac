"""Plan a background load: jobs that occupy every free core of some queues, and jobs that wait behind them."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.protocol.config_tables import queue_table
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.json_value import value_at

if TYPE_CHECKING:
    from pytest_flux.client.resources import ResourceList
    from pytest_flux.protocol.resource_set import Node, ResourceSet

_NAMES = ("cfd", "climate", "docking", "lattice", "md", "mesh", "plasma", "postprocess", "render", "train")
_MARGIN = 60.0
"""Seconds by which a time limit exceeds the run time, so that the job completes."""

_LARGEST_SHARE = 4
"""A job takes at most a quarter of its queue, so that nodes become free a few at a time."""


class PlannedJob(NamedTuple):
    """A job of the user with this number. ``keywords`` are those of ``submit()``."""

    user: int
    runtime: float
    keywords: dict[str, Any]


class QueuePolicy(NamedTuple):
    """The nodes of a queue, and the limits on its jobs. ``name`` is None for the anonymous queue.

    ``smallest`` and ``largest`` count nodes.
    """

    name: str | None
    nodes: ResourceSet
    smallest: int
    largest: int
    longest: float
    min_cores: int
    max_cores: int
    min_gpus: int


def read_policy(config: Mapping[str, Any], name: str | None, up: ResourceSet) -> QueuePolicy:
    """Find the nodes and limits of a queue. A virtual queue has the nodes of its parent."""
    table = queue_table(dict(config), name) if name is not None else {}

    def size(bound: str, unit: str, default: int) -> int:
        count = _find_limit(config, name, "job-size", bound, unit)
        return count if isinstance(count, int) and count > 0 else default

    for required in table.get("requires", ()):
        ranks = up.properties.get(required.removeprefix("^"), frozenset())
        up = up.without(ranks) if required.startswith("^") else up.select(ranks & set(up))
    longest = _longest_duration(config, name)
    min_cores, max_cores, min_gpus = size("min", "ncores", 1), size("max", "ncores", 1 << 62), size("min", "ngpus", 0)
    cores = min((node.cores.bit_count() for node in up.nodes.values()), default=0) or 1
    gpus = min((node.gpus.bit_count() for node in up.nodes.values()), default=0) or 1
    smallest = max(size("min", "nnodes", 1), math.ceil(min_cores / cores), math.ceil(min_gpus / gpus))
    # A job that takes whole nodes counts only the cores that it asks for, which can be one per node.
    largest = min(size("max", "nnodes", len(up)), max_cores, len(up))
    return QueuePolicy(name, up, smallest, largest, longest, min_cores, max_cores, min_gpus)


def time_limit_for(config: Mapping[str, Any], queue: object, runtime: float) -> float:
    """A time limit that covers ``runtime``. If the queue allows none, the instance rejects the result."""
    name = queue or value_at(config, "policy", "jobspec", "defaults", "system", "queue")
    return max(runtime, min(runtime + _MARGIN, _longest_duration(config, str(name))))


def _longest_duration(config: Mapping[str, Any], queue: str | None) -> float:
    return parse_duration(_find_limit(config, queue, "duration") or "0") or math.inf


def _find_limit(config: Mapping[str, Any], queue: str | None, *path: str) -> Any:  # noqa: ANN401 - JSON
    table = value_at(config, "queues", queue or "")
    parent = value_at(config, "queues", value_at(table, "parent"))
    found = (value_at(each, "policy", "limits", *path) for each in (table, parent, config))
    return next((value for value in found if value is not None), None)


class LoadPlanner:
    """Draws jobs. The same seed, site and arguments give the same jobs."""

    def __init__(self, seed: int, users: int, runtimes: tuple[float, float]) -> None:
        self._random = random.Random(seed)
        self._users = users
        self._runtimes = runtimes

    def occupy(self, queues: list[QueuePolicy], resources: ResourceList) -> Iterator[PlannedJob]:
        """Yield jobs that can all start now, and leave no core of the queues free."""
        free, busy, taken = resources.free, resources.allocated, set[int]()
        for queue in queues:
            ranks = [rank for rank in queue.nodes if rank in free and rank not in taken]
            idle = sum(rank not in busy for rank in ranks)
            if idle and idle < queue.smallest:
                # The queue accepts no job that is so small, so these nodes cannot start the test's jobs either.
                continue
            taken.update(ranks)
            while idle >= queue.smallest:
                nodes = min(self._draw_size(queue), idle)
                if idle - nodes < queue.smallest:
                    nodes = idle if idle <= queue.largest else max(idle - queue.smallest, queue.smallest)
                idle -= nodes
                yield self._draw_whole_nodes(queue, nodes)
            for rank in ranks:
                if rank in busy and queue.smallest == 1:
                    yield from self._occupy_rest(queue, rank, free.nodes[rank])

    def _occupy_rest(self, queue: QueuePolicy, rank: int, free: Node) -> Iterator[PlannedJob]:
        """Yield jobs for the free cores of a node that is partly in use."""
        cores, gpus = free.cores.bit_count(), free.gpus.bit_count()
        while cores >= queue.min_cores and gpus >= queue.min_gpus:
            taken = min(cores, queue.max_cores)
            cores, gpus = cores - taken, gpus - queue.min_gpus
            yield self._draw_job(
                queue, cores_per_task=taken, gpus_per_task=queue.min_gpus, requires=f"rank:{rank}", nodes=1
            )

    def wait(self, queues: list[QueuePolicy], count: int) -> Iterator[PlannedJob]:
        """Yield ``count`` jobs, spread over the queues in proportion to their nodes."""
        for queue in self._random.choices(queues, [len(queue.nodes) for queue in queues], k=count):
            yield self._draw_whole_nodes(queue, self._draw_size(queue))

    def _draw_whole_nodes(self, queue: QueuePolicy, nodes: int) -> PlannedJob:
        cores, gpus = math.ceil(queue.min_cores / nodes), math.ceil(queue.min_gpus / nodes)
        return self._draw_job(queue, nodes=nodes, exclusive=True, cores_per_task=cores, gpus_per_task=gpus)

    def _draw_size(self, queue: QueuePolicy) -> int:
        largest = max(queue.smallest, min(queue.largest, len(queue.nodes) // _LARGEST_SHARE))
        return min(int(self._draw_between(queue.smallest, largest + 1)), largest)

    def _draw_between(self, low: float, high: float) -> float:
        """Draw from a log-uniform distribution: small and short jobs are the most common."""
        return low * math.pow(high / low, self._random.random())

    def _draw_job(self, queue: QueuePolicy, **size: object) -> PlannedJob:
        low, high = self._runtimes
        # Stay just below the queue's time limit, so that the job completes.
        runtime = min(self._draw_between(low, high), 0.99 * queue.longest)
        # Users ask for more time than their jobs need, which matters to a backfilling scheduler.
        time_limit = min(math.ceil(runtime * self._random.uniform(1.1, 2)), queue.longest)
        keywords = {**size, "queue": queue.name, "time_limit": time_limit, "name": self._random.choice(_NAMES)}
        return PlannedJob(self._random.randint(1, self._users), runtime, keywords)
