"""Which cores and GPUs are in use when, by running jobs and by reservations. Times are whole seconds."""

from __future__ import annotations

from collections.abc import Iterator

from pytest_flux.protocol.record import NamedTuple
from pytest_flux.protocol.resource_set import Node, ResourceSet


class Span(NamedTuple):
    """The resources of one job over time. ``begin`` is 0 for a running job, and in the future for a reservation."""

    begin: int
    end: int
    resources: ResourceSet
    is_exclusive: bool


class Timeline:
    """The span of each job, by job id. A running job keeps its resources at ``now``, even if it is overdue."""

    def __init__(self) -> None:
        self.now = 0
        self.spans: dict[int, Span] = {}
        self._by_rank: dict[int, dict[int, Span]] = {}

    def add(self, job_id: int, span: Span) -> None:
        """Record a running job or a reservation."""
        self.spans[job_id] = span
        for rank in span.resources:
            self._by_rank.setdefault(rank, {})[job_id] = span

    def remove(self, job_id: int) -> Span:
        """Forget the span of a job, and return it."""
        span = self.spans.pop(job_id)
        for rank in span.resources:
            del self._by_rank[rank][job_id]
        return span

    def free(self, rank: int, node: Node, begin: int, end: int) -> tuple[int, int]:
        """Return the masks of the node's cores and GPUs that are free from ``begin`` until ``end``."""
        _, cores, gpus = node
        for span in self._by_rank.get(rank, {}).values():
            if span.begin < end and (begin < span.end or begin == self.now):
                used = span.resources.nodes[rank]
                cores, gpus = cores & ~used.cores, gpus & ~used.gpus
        return cores, gpus

    def is_taken_until(self, rank: int, end: int) -> bool:
        """Whether a job that asked for exclusive nodes holds this one until ``end``."""
        return any(span.is_exclusive and span.end >= end for span in self._by_rank.get(rank, {}).values())

    def start_times(self, missing_cores: int) -> Iterator[int]:
        """Yield the times at which resources are released, once running jobs have released ``missing_cores``."""
        last = self.now
        for span in sorted(self.spans.values(), key=lambda span: span.end):
            if not span.begin:
                missing_cores -= span.resources.count("core")
            end = max(span.end, self.now + 1)
            if missing_cores <= 0 and end > last:
                last = end
                yield end
