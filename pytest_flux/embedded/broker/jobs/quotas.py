"""Enforce ``[accounting.quotas.user]``, as flux-accounting's job manager plugin does (resource_quotas.cpp).

A quota bounds the total of a resource type in the jobs that are past the state DEPEND. As with banks, only the jobs
of whoever runs the instance have limits.
"""

from __future__ import annotations

import errno
import math
import os
from collections import Counter, OrderedDict
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.job_state import DEPEND, INACTIVE, NEW, SCHED
from pytest_flux.protocol.jobspec import jobspec_counts

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.events import Events
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable

_DEPENDENCY = "resource-quota-user"

_Demand = tuple[tuple[str, int], ...]
"""The total of each resource type that a job requests."""


class Quotas:
    """Rejects a job that alone exceeds a quota, and holds one that does not fit beside the user's other jobs."""

    def __init__(self, table: JobTable, events: Events) -> None:
        self._userid = os.getuid()
        self._events = events
        self._limits: dict[str, int] = {}
        self._used: Counter[str] = Counter()
        self._counted: dict[int, _Demand] = {}
        # A sweep has thousands of jobs but few demands, so a release need not look at each held job.
        self._held: dict[_Demand, OrderedDict[int, Job]] = {}
        for job in sorted(table.active.values(), key=lambda job: job.id):
            if job.userid != self._userid:
                continue
            if job.state == DEPEND and _DEPENDENCY in job.dependencies:
                self._hold(job)
            elif job.counts_as_scheduled:
                self._count(job)
        events.listen_states(self._on_state)
        events.listen_delays(self._on_delay)

    def configure(self, limits: dict[str, int]) -> None:
        """Apply new quotas, by resource type."""
        self._limits = limits
        self._release()

    def check_submission(self, job: Job) -> None:
        """Raise FluxError EINVAL if a job could never run."""
        if job.userid != self._userid or not self._limits:
            return
        if not (demand := _demand_of(job.jobspec)):
            raise FluxError(errno.EINVAL, "failed to count job resources for the per-user quota")
        for kind, count in demand:
            if count > self._limits.get(kind, math.inf):
                text = f"job requests {count} {kind} but the per-user quota is {self._limits[kind]}"
                raise FluxError(errno.EINVAL, text)

    def _on_state(self, job: Job, before: int) -> None:
        if job.userid != self._userid:
            return
        if before == DEPEND:
            self._forget(job)
        if before == NEW and job.state == DEPEND and not self._fits(_demand_of(job.jobspec)):
            self._hold(job)
            self._events.post(job, "dependency-add", {"description": _DEPENDENCY})
        elif job.state == SCHED:
            self._count(job)
        elif job.state == INACTIVE:
            self._used.subtract(dict(self._counted.pop(job.id, ())))
            self._release()

    def _on_delay(self, job: Job) -> None:
        if job.userid == self._userid:
            self._count(job)

    def _fits(self, demand: _Demand) -> bool:
        requested = dict(demand)
        return all(self._used[kind] + requested.get(kind, 0) <= limit for kind, limit in self._limits.items())

    def _count(self, job: Job) -> None:
        if job.id not in self._counted:
            self._counted[job.id] = demand = _demand_of(job.jobspec)
            self._used.update(dict(demand))

    def _hold(self, job: Job) -> None:
        self._held.setdefault(_demand_of(job.jobspec), OrderedDict())[job.id] = job

    def _forget(self, job: Job) -> None:
        demand = _demand_of(job.jobspec)
        if demand in self._held:
            self._held[demand].pop(job.id, None)
            if not self._held[demand]:
                del self._held[demand]

    def _release(self) -> None:
        """Release the held jobs that fit, oldest first. A job that does not fit delays no later one."""
        while fitting := [next(iter(jobs.values())) for demand, jobs in self._held.items() if self._fits(demand)]:
            job = min(fitting, key=lambda job: job.id)
            self._forget(job)
            # The job takes its share now, even if it has other dependencies.
            self._count(job)
            self._events.post(job, "dependency-remove", {"description": _DEPENDENCY})


def _demand_of(jobspec: dict[str, Any]) -> _Demand:
    """The demand of a job; empty if its resources are malformed, or are ranges."""
    try:
        jobspec_counts(jobspec)
    except ProtocolError:
        return ()
    totals: Counter[str] = Counter()
    _add_up(jobspec["resources"], 1, totals)
    # A job that asks only for cores counts as one node.
    totals["node"] = totals["node"] or 1
    return tuple(sorted(totals.items()))


def _add_up(resources: list[dict[str, Any]], parents: int, totals: Counter[str]) -> None:
    for resource in resources:
        total = parents * resource["count"]
        totals[str(resource["type"])] += total
        _add_up(resource.get("with", []), total, totals)
