"""Plan a background load: jobs that occupy every free core of some queues, and jobs that wait behind them."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.protocol.duration import parse_duration

if TYPE_CHECKING:
    from pytest_flux.client.resources import ResourceList
    from pytest_flux.protocol.resource_set import ResourceSet

_NAMES = ("cfd", "climate", "docking", "lattice", "md", "mesh", "plasma", "postprocess", "render", "train")
_LARGEST_SHARE = 4
"""A job takes at most a quarter of its queue, so that nodes become free a few at a time."""


class PlannedJob(NamedTuple):
    """A job of the user with this number. ``keywords`` are those of ``submit()``."""

    user: int
    runtime: float
    keywords: dict[str, Any]


@dataclass(frozen=True)
class QueuePolicy:
    """The nodes of a queue, and the sizes and time limit that it allows. ``name`` is None for the anonymous queue."""

    name: str | None
    nodes: ResourceSet
    smallest: int
    largest: int
    longest: float


def read_policy(config: Mapping[str, Any], name: str | None, up: ResourceSet) -> QueuePolicy:
    """Find the nodes and limits of a queue. A virtual queue has the nodes of its parent."""
    table = config["queues"][name] if name is not None else {}
    parent = config["queues"][table["parent"]] if "parent" in table else {}

    def limit(*path: str) -> Any:  # noqa: ANN401 - JSON
        found = (_dig(each, "policy", "limits", *path) for each in (table, parent, config))
        return next((value for value in found if value is not None), None)

    def size(bound: str, default: int) -> int:
        # A job that asks for whole nodes counts as one core per node.
        counts = [limit("job-size", bound, unit) for unit in ("nnodes", "ncores")]
        return (min if bound == "max" else max)([default, *(count for count in counts if count and count > 0)])

    for required in (parent or table).get("requires", ()):
        ranks = up.properties.get(required.removeprefix("^"), frozenset())
        up = up.without(ranks) if required.startswith("^") else up.select(ranks & set(up))
    longest = parse_duration(limit("duration") or "0") or math.inf
    return QueuePolicy(name, up, size("min", 1), size("max", len(up)), longest)


def _dig(value: Any, *path: str) -> Any:  # noqa: ANN401 - JSON
    for key in path:
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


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
                yield self._draw_job(queue, nodes=nodes, exclusive=True)
            for rank in ranks:
                if rank in busy and queue.smallest == 1 and (cores := free.nodes[rank].cores.bit_count()):
                    yield self._draw_job(queue, nodes=1, num_tasks=cores, requires=f"rank:{rank}")

    def wait(self, queues: list[QueuePolicy], count: int) -> Iterator[PlannedJob]:
        """Yield ``count`` jobs, spread over the queues in proportion to their nodes."""
        for queue in self._random.choices(queues, [len(queue.nodes) for queue in queues], k=count):
            yield self._draw_job(queue, nodes=self._draw_size(queue), exclusive=True)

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
