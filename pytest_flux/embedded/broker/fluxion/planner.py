"""Where and when a job can run: the part of Fluxion's module resource that the queues talk to."""

from __future__ import annotations

import json
import math
from functools import lru_cache

from pytest_flux.embedded.broker.fluxion.matcher import Matcher
from pytest_flux.embedded.broker.fluxion.node_index import NodeIndex
from pytest_flux.embedded.broker.fluxion.options import MatchPolicy
from pytest_flux.embedded.broker.fluxion.timeline import Span, Timeline
from pytest_flux.embedded.broker.jobs.request import Request
from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
from pytest_flux.protocol.resource_set import ResourceSet

END_OF_TIME = 9_223_372_036
"""The expiration of a job without a time limit in an instance without one: 2**63 nanoseconds."""

_MAX_CACHED = 256


class Planner:
    """The running jobs and the reservations on the nodes of a pool."""

    def __init__(self, pool: ResourcePool, policy: MatchPolicy) -> None:
        self.pool = pool
        self._policy = policy
        self._read_resources()
        self.timeline = Timeline(self._index, self._horizon())
        self._read_down()

    @property
    def resources(self) -> ResourceSet:
        """The resources of the pool at the last ``refresh``."""
        return self._index.resources

    def refresh(self) -> bool:
        """Read removed, drained and undrained nodes and the expiration. Return whether anything has changed."""
        has_shrunk = self.pool.resources is not self.resources
        if has_shrunk:
            self._read_resources()
        if has_shrunk or self._horizon() != self.timeline.horizon:
            spans, self.timeline = self.timeline.spans, Timeline(self._index, self._horizon())
            for job_id, span in spans.items():
                self.timeline.add(job_id, span)
            self._read_down()
            return True
        if self.pool.down_ranks is self._down:
            return False
        before = self._down
        self._read_down()
        return self._down != before

    def _horizon(self) -> int:
        return int(self.pool.resources.expiration) or END_OF_TIME

    def _read_resources(self) -> None:
        index = self._index = NodeIndex(self.pool.resources, self._policy)
        self._matcher = Matcher(self._index, self._policy)
        self._idle = Timeline(self._index, END_OF_TIME)
        # Caches by Request.key and Request.constraint_key.
        self._satisfiable: dict[str, bool] = {}
        self._eligible = lru_cache(_MAX_CACHED)(lambda key: index.matching(json.loads(key or "{}")))

    def _read_down(self) -> None:
        self._down = self.pool.down_ranks
        self._up = self._index.everything & ~self._index.mask(self._down)

    # -- questions

    def is_too_long(self, request: Request) -> bool:
        """Whether a job's time limit exceeds that of the instance."""
        return request.duration > self.timeline.horizon - self.resources.starttime

    def lacks_nodes(self, request: Request, *, count_down: bool) -> bool:
        """Fluxion's quick check of the number of nodes, which is stricter than a match.

        It fails if fewer nodes are up than the job asks for. For a job with a constraint, it also discounts nodes
        that are held exclusively without a time limit and, unless ``count_down``, those that are down.
        """
        nnodes = request.need.nnodes
        if nnodes > len(self.resources) - len(self._down):
            return True
        if not nnodes or request.constraint is None:
            return False
        nodes = self._eligible_nodes(request) & ~self.timeline.taken_for_good
        return nnodes > (nodes if count_down else nodes & self._up).bit_count()

    def is_satisfiable(self, request: Request) -> bool:
        """Whether a job could run if all nodes were up and idle."""
        if request.key not in self._satisfiable:
            if len(self._satisfiable) >= _MAX_CACHED:
                self._satisfiable.clear()
            nodes = self._idle.candidates(self._matcher.room_for(request.need), 0, 1) & self._eligible_nodes(request)
            self._satisfiable[request.key] = self._matcher.fits(
                request.need, nodes, lambda rank: self._index.nodes[rank][1:]
            )
        return self._satisfiable[request.key]

    def match_now(self, request: Request) -> Span | None:
        """Find resources on which a job can start now."""
        if _cores_of(request) > self.pool.free_cores or self.timeline.now >= self.timeline.horizon:
            return None
        return self._match_at(request, self.timeline.now, 0)

    def match_later(self, request: Request) -> Span | None:
        """Find the earliest reservation for a job."""
        for begin, released in self.timeline.start_times(_cores_of(request) - self.pool.free_cores):
            if begin >= self.timeline.horizon:
                break
            if (span := self._match_at(request, begin, released)) is not None:
                return span
        return None

    def _match_at(self, request: Request, begin: int, released: int) -> Span | None:
        timeline, room = self.timeline, self._matcher.room_for(request.need)
        end = min(begin + math.ceil(request.duration), timeline.horizon) if request.duration else timeline.horizon
        candidates = timeline.candidates(room, begin, end, released) & self._eligible_nodes(request) & self._up
        nodes = self._matcher.match(request.need, candidates, lambda rank: timeline.free(rank, begin, end))
        if nodes is None:
            return None
        return Span(begin, end, ResourceSet(nodes, self.resources.properties), room.is_whole)

    def _eligible_nodes(self, request: Request) -> int:
        return self._eligible(request.constraint_key)

    # -- changes

    def add(self, job_id: int, span: Span) -> None:
        """Record a running job or a reservation."""
        timeline = self.timeline
        timeline.add(job_id, span)
        if not span.begin:
            self.pool.take(span.resources)
        if self._policy.stops_early:
            now = timeline.now
            self._matcher.note({rank: timeline.free(rank, now, now + 1)[0].bit_count() for rank in span.resources})

    def release(self, job_id: int, resources: ResourceSet, *, final: bool) -> None:
        """Release some nodes of a running job. ``final`` means that the job keeps none."""
        span = self.timeline.remove(job_id)
        self.pool.give_back(resources)
        if not final:
            self.timeline.add(job_id, span._replace(resources=span.resources.without(resources)))


def _cores_of(request: Request) -> int:
    return request.need.nslots * request.need.cores_per_slot
