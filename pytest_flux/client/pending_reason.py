"""Explain why the scheduler has not started a job."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client.resources import ResourceList
from pytest_flux.protocol.constraint import Node, compile_constraint
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_request import counted, requested
from pytest_flux.protocol.job_state import SCHED
from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, system_attributes

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux
    from pytest_flux.protocol.resource_set import ResourceSet


def pending_reason(flux: Flux, jobid: int, jobspec: Jobspec, timeout: float) -> str:
    """Return why a job is still in the state SCHED. ``timeout`` limits each request, in seconds."""
    queue = system_attributes(jobspec).get("queue")
    status = _queue_status(flux, queue, timeout)
    if not status.get("start", True):
        reason = status.get("stop_reason") or status.get("reason")
        return f"waiting because queue {queue or 'default'} is stopped" + (f" ({reason})" if reason else "")
    resources = _eligible(flux, jobspec, timeout)
    fits = _fits(jobspec, resources)
    # A job that does not fit waits for resources, whatever the other queues hold.
    ahead = _first_ahead(flux, jobid, queue, timeout) or (_first_ahead(flux, jobid, None, timeout) if fits else None)
    cause = "waiting for resources"
    if ahead is not None:
        behind = f"behind job {f58(ahead['id'])} ({ahead.get('name', '?')})"
        cause = f"waiting {behind}, which must start first" if fits else f"{cause} {behind}"
    elif fits:
        cause = "waiting for the scheduler"
    where = "" if not system_attributes(jobspec).get("constraints") else " on the nodes that it may use"
    supply = f"{cause}: it needs {_needs(jobspec)}; {_free(jobspec, resources)} are free{where}"
    return "; ".join((supply, *_unavailable(flux, timeout)))


def _queue_status(flux: Flux, queue: str | None, timeout: float) -> dict[str, Any]:
    return flux.rpc("job-manager.queue-status", {"name": queue} if queue else {}).get(timeout)


def _eligible(flux: Flux, jobspec: Jobspec, timeout: float) -> ResourceList:
    """The resources that satisfy the job's constraints, which include those of its queue."""
    resources = ResourceList.decode(flux.rpc("resource.sched-status", nodeid=0).get(timeout))
    matches, everything = compile_constraint(system_attributes(jobspec).get("constraints") or {}), resources.all
    nodes = everything.nodes.items()
    ranks = {rank for rank, node in nodes if matches(Node(rank, node.hostname, everything.properties_of(rank)))}
    return resources.changed(lambda each: each.filter(lambda rank, _: rank in ranks))


def _idle(resources: ResourceList) -> ResourceSet:
    return resources.up.without(resources.allocated)


def _fits(jobspec: Jobspec, resources: ResourceList) -> bool:
    """Whether the free resources have room for all slots of the job."""
    counts = jobspec_counts(jobspec)
    slots = []
    for node in (_idle(resources) if counts.exclusive else resources.free).nodes.values():
        room = node.cores.bit_count() // counts.cores_per_slot
        slots.append(min(room, node.gpus.bit_count() // counts.gpus_per_slot) if counts.gpus_per_slot else room)
    if counts.nnodes:
        return sum(room >= counts.nslots // counts.nnodes for room in slots) >= counts.nnodes
    return sum(slots) >= counts.nslots


def _first_ahead(flux: Flux, jobid: int, queue: str | None, timeout: float) -> dict[str, Any] | None:
    """The job at the head of ``queue``, or of all started queues, unless that is the job itself."""
    if queue is not None:
        queues = [queue]
    else:
        names = flux.rpc("job-manager.queue-list", {}).get(timeout).get("queues", [])
        queues = [name for name in names if _queue_status(flux, name, timeout).get("start", True)]
    constraint = {"and": [{"states": [SCHED]}, *([{"queue": queues}] if queues else [])]}
    # job-list sorts pending jobs as the scheduler does: by priority, then by submission time.
    first = flux.jobs.list(["name", "priority"], constraint=constraint, max_entries=1, timeout=timeout)
    return next((job for job in first if job["id"] != jobid and job.get("priority")), None)


def _needs(jobspec: Jobspec) -> str:
    nodes, cores, gpus = requested(jobspec)
    if nodes and jobspec_counts(jobspec).exclusive:
        return counted(nodes, "whole node")
    text = counted(cores, "core") + (f" and {counted(gpus, 'GPU')}" if gpus else "")
    return f"{text} on {counted(nodes, 'node')}" if nodes else text


def _free(jobspec: Jobspec, resources: ResourceList) -> str:
    if jobspec_counts(jobspec).exclusive:
        return f"{len(_idle(resources))} of {counted(len(resources.all), 'node')}"
    free, everything = resources.free, resources.all
    text = f"{free.count('core')} of {counted(everything.count('core'), 'core')}"
    if requested(jobspec).gpus:
        text += f" and {free.count('gpu')} of {counted(everything.count('gpu'), 'GPU')}"
    return text


def _unavailable(flux: Flux, timeout: float) -> Iterator[str]:
    """The ranks on which no jobs can run, and the reasons."""
    status = flux.rpc("resource.status", nodeid=0).get(timeout)
    if status.get("offline"):
        yield f"offline: {ranks_text(status['offline'])}"
    for ranks, drain in status.get("drain", {}).items():
        yield f"drained: {ranks_text(ranks)}" + (f" ({drain['reason']})" if drain.get("reason") else "")


def ranks_text(idset: str) -> str:
    """Return ``rank 0`` or ``ranks 0-3``."""
    return f"rank {idset}" if idset.isdecimal() else f"ranks {idset.strip('[]')}"
