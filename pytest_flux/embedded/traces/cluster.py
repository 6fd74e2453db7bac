"""The simulated cluster on which a replay runs if it uses no instance."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from itertools import pairwise
from typing import Literal, NamedTuple

from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.protocol.limits import MAX_CORES, MAX_NODES

Priority = Callable[[TraceJob, float, float], float]
"""A function of a job, the seconds that it has waited, and the usage of its user. The highest result comes first."""

_FAIR_SHARE = "fair-share"
_LIMITS = ("jobs", "processors")


class Cluster(NamedTuple):
    """A simulated cluster: its nodes, and the rules by which it runs jobs.

    ``depth`` is the number of waiting jobs that the scheduler considers. ``priority`` is "fair-share", a function, or
    None for the order of submission. ``limits`` maps a queue to its limits: the number of ``jobs`` that may run at
    the same time, and the number of ``processors`` that they may use. Each of the ``failures`` has three numbers: a
    rank, and the times, in seconds, at which its node fails and is back. A failure ends the jobs on the node. With
    ``requeue``, these jobs are submitted again.
    """

    nodes: int
    cores: int = 1
    depth: int | Literal["unlimited"] = "unlimited"
    priority: Literal["fair-share"] | Priority | None = None
    limits: Mapping[str, Mapping[str, int]] | None = None
    failures: Sequence[tuple[int, float, float]] = ()
    requeue: bool = True

    def check(self) -> None:
        """Raise ValueError, with name and value, for an invalid field."""
        for name, value, most in (("nodes", self.nodes, MAX_NODES), ("cores", self.cores, MAX_CORES)):
            if type(value) is not int or not 1 <= value <= most:
                raise ValueError(f"{name}={value!r}: expected an integer from 1 to {most}")
        if self.depth != "unlimited" and (type(self.depth) is not int or self.depth < 1):
            raise ValueError(f"depth={self.depth!r}: expected an integer >= 1 or 'unlimited'")
        if not (self.priority is None or self.priority == _FAIR_SHARE or callable(self.priority)):
            raise ValueError(f"priority={self.priority!r}: expected {_FAIR_SHARE!r} or a function")
        for queue, limit in (self.limits or {}).items():
            _check_limit(queue, limit)
        self._check_failures()

    def _check_failures(self) -> None:
        if not self.requeue and not self.failures:
            raise ValueError("requeue=False has no effect without failures=")
        for failure in self.failures:
            if not self._is_failure(failure):
                wanted = f"(rank, down, up) with a rank below {self.nodes} and 0 <= down < up, in seconds"
                raise ValueError(f"failures: {failure!r}: expected {wanted}")
        ordered = sorted(self.failures)
        for one, other in pairwise(ordered):
            if one[0] == other[0] and other[1] < one[2]:
                raise ValueError(f"failures: {other!r}: the node is still down, because of {one!r}")

    def _is_failure(self, failure: object) -> bool:
        if not isinstance(failure, Sequence) or len(failure) != 3 or type(failure[0]) is not int:
            return False
        rank, down, up = failure
        return rank in range(self.nodes) and 0 <= down < up and down < math.inf


def _check_limit(queue: str, limit: object) -> None:
    if not isinstance(limit, Mapping) or not limit or not set(limit) <= set(_LIMITS):
        raise ValueError(f"limits: {queue!r} has {limit!r}: expected a dict with the keys {' or '.join(_LIMITS)}")
    for name, most in limit.items():
        if type(most) is not int or most < 1:
            raise ValueError(f"limits: {queue!r} has {name}={most!r}: expected an integer >= 1")
