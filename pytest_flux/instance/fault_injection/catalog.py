"""The faults that a random day can contain, and how likely each one is.

We do not know how many jobs a test submits or how long they run, and a fault that misses the work teaches nothing. So
most faults are tied to jobs rather than to times, and early jobs and times are likelier than late ones.
"""

from __future__ import annotations

import itertools
import math
from bisect import bisect
from collections.abc import Mapping, Sequence
from dataclasses import fields
from typing import Any

from pytest_flux.instance.fault_injection.base import Fault, OfJob
from pytest_flux.instance.fault_injection.days import SIZE
from pytest_flux.instance.fault_injection.kinds.nodes import OfNodes
from pytest_flux.system.unpatched import os

Keywords = dict[str, Any]
Weighted = list[tuple[Keywords, float]]
"""Keywords for a kind of fault, each with its weight. The simplest come first."""

_MINUTE, _HOUR = 60, 3600
_FIRST_JOBS = 6
"""The number of jobs that get most of the faults."""

_OPTIONS: dict[str, Weighted] = {
    "signal": [({"signal": 9}, 2), ({"signal": 15}, 1)],
    "by": [({"by": "30s"}, 1), ({"by": "5m"}, 1)],
    "lasts": [({"lasts": "1h"}, 3), ({"lasts": "10m"}, 1), ({"lasts": "3h"}, 1)],
}


class Catalog:
    """The variants of each kind of fault, for a test with up to ``jobs`` jobs that takes up to ``seconds``."""

    def __init__(self, seconds: int, jobs: int, settings: Mapping[str, Any]) -> None:
        self._jobs = [*range(1, min(jobs, 20) + 1), *_spread_evenly(20, jobs, 20)]
        unit = _MINUTE if seconds >= _HOUR else 1
        last = seconds // unit
        # Doubling times suit a test of any length, and evenly spaced ones a test that takes all the time.
        times = {*(2**power for power in range(last.bit_length())), *_spread_evenly(0, last, 12)}
        self._times = [time * unit for time in sorted(times)]
        self._ranks, self._losable = _choose_ranks(settings)

    def variants(self, kind: type[Fault]) -> Weighted:
        """All variants of a kind; none if it cannot happen in this instance."""
        names = {field.name for field in fields(kind)}
        axes = [options for name, options in _OPTIONS.items() if name in names]
        if issubclass(kind, OfJob):
            # A job can be held only before it starts.
            axes += [[({}, 4.0), *self._at_times(1)] if kind.ends_job else [({}, 1.0)], self._at_jobs("job", 1)]
        else:
            axes.append([({}, 1.0), *self._at_jobs("after_job", 2), *self._at_times(2)])
        if issubclass(kind, OfNodes):
            ranks = self._losable if kind.kills_broker else self._ranks
            axes.append([({"rank": rank}, 1.0) for rank in ranks])
        return [
            (
                {name: value for keywords, _ in parts for name, value in keywords.items()},
                math.prod(w for _, w in parts),
            )
            for parts in itertools.product(*axes)
        ]

    def _at_jobs(self, name: str, total: float) -> Weighted:
        weights = [1.0 if job <= _FIRST_JOBS else 1.5 / (len(self._jobs) - _FIRST_JOBS) for job in self._jobs]
        return [({name: job}, total * weight / sum(weights)) for job, weight in zip(self._jobs, weights, strict=True)]

    def _at_times(self, total: float) -> Weighted:
        return [({"at": time}, total / len(self._times)) for time in self._times]


def sample(variants: Weighted, count: int) -> list[Keywords]:
    """Pick ``count`` variants in their order, each in proportion to its weight. The simplest is always among them."""
    ends = list(itertools.accumulate(weight for _, weight in variants))
    # Unlike even steps, multiples of the golden ratio never fall in step with the period of a keyword.
    points = sorted(step * 0.6180339887 % 1 for step in range(count))
    return [variants[bisect(ends, point * ends[-1])][0] for point in points]


def _spread_evenly(low: int, high: int, count: int) -> list[int]:
    """Up to ``count`` evenly spaced integers above ``low``, the last of which is ``high``."""
    if high <= low:
        return []
    return sorted({low + math.ceil((high - low) * step / count) for step in range(1, count + 1)})


def _choose_ranks(settings: Mapping[str, Any]) -> tuple[Sequence[int], Sequence[int]]:
    """The ranks that faults may hit, and those of them that may be lost."""
    config = settings.get("conf") or {}
    if settings.get("cluster") is not None:
        from pytest_flux.launcher.cluster import cluster_config

        cluster = settings["cluster"]
        paths = cluster if isinstance(cluster, tuple) else (cluster,)
        config = cluster_config([os.fspath(path) for path in paths])
    if "fake-resources" in config:
        from pytest_flux.embedded.broker.resource.config import decode_config

        resources = decode_config(dict(config)).resources
        assert resources is not None
        # Schedulers fill each queue from its lowest rank, so most nodes of a large cluster never run a job.
        groups = [resources.nodes, *resources.properties.values()]
        ranks = sorted({rank for group in groups for rank in sorted(group)[:4]})[:16]
        return ranks, ranks
    ranks = list(range(min(settings.get("size") or SIZE, 16)))
    # The whole instance would exit with the broker of rank 0.
    return ranks, ranks[1:]
