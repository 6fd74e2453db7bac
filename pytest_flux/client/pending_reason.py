"""Explain why a job has not started, or has not finished."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client.releases import is_real_broker
from pytest_flux.client.resources import ResourceList
from pytest_flux.findings import Finding
from pytest_flux.protocol.config_tables import queue_policies
from pytest_flux.protocol.constraint import Node, compile_constraint
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_request import counted, requested
from pytest_flux.protocol.job_state import CLEANUP, DEPEND, PRIORITY, RUN, SCHED
from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, system_attributes
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.site_model import STATE_WAIT, TABLE, is_idle, longer_delay, seconds_of

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux

_HELD = 0


def why_active(flux: Flux, job: dict[str, Any], jobspec: Jobspec, events: list[Any], timeout: float) -> Finding:
    """Return what a job is waiting for, given its attributes from `job-list`. ``timeout`` limits each request.

    The fact completes the sentence "the job is ...". A normal wait is only a guess at the cause of a stall.
    """
    state, names = job["state"], [event["name"] for event in events]
    is_recovered = _is_recovered(flux, timeout)
    if state == DEPEND:
        dependencies = ", ".join(map(_dependency, job.get("dependencies", ())))
        fact = f"waiting for its dependency {dependencies}" if dependencies else "waiting for a dependency"
        if is_recovered:
            fact += ", and a recovered instance runs no jobs"
        elif not dependencies:
            fact = _describe_delay(flux, state, timeout) or fact
        return Finding("job-pending", fact, is_guess=True)
    if state in (PRIORITY, SCHED) and is_recovered:
        fact = "waiting because a recovered instance runs no jobs, unlike one that is restarted with statedir="
        remedy = "replace recovery=DIR with statedir=DIR, or recovery=DUMP with attrs={'content.restore': DUMP}"
        return Finding("nodes-unavailable", fact, remedy)
    if state in (PRIORITY, SCHED) and job.get("urgency") == _HELD:
        remedy = f"release the held job with `flux job urgency {f58(job['id'])} default`"
        return Finding("job-held", "held because its urgency is 0", remedy)
    if state == PRIORITY:
        return Finding(
            "job-pending", _describe_delay(flux, state, timeout) or "waiting for its priority", is_guess=True
        )
    if state == SCHED:
        if job.get("priority") == _HELD:
            return Finding("job-held", "held because its priority is 0")
        return _pending_reason(flux, job["id"], jobspec, timeout)
    where = f" on {ranks_text(job['ranks'])}" if job.get("ranks") else ""
    is_in_prolog = names.count("prolog-start") > names.count("prolog-finish")
    if is_recovered:
        fact = "active because a recovered instance runs no jobs, prologs or epilogs"
        if state == RUN and is_real_broker(flux, timeout):
            fact += '; with broker="embedded", a job that was running is FAILED'
        return Finding("job-pending" if is_in_prolog or state == CLEANUP else "job-running", fact, is_guess=True)
    if is_in_prolog:
        return Finding("job-pending", f"waiting for its prolog{where}", is_guess=True)
    if state == CLEANUP:
        has_epilog = names.count("epilog-start") > names.count("epilog-finish")
        fact = f"finished and being cleaned up{where}"
        if has_epilog:
            fact += f", {_describe_delay(flux, state, timeout) or 'where its epilog is running'}"
        return Finding("job-pending", fact, is_guess=True)
    return Finding("job-running", f"running{where}", is_guess=True)


def must_wait(flux: Flux, job: dict[str, Any], jobspec: Jobspec, timeout: float) -> bool:
    """Whether a job that `job-list` shows as pending waits for more than the scheduler's next look at it."""
    if job["state"] == DEPEND:
        return bool(job.get("dependencies"))
    if job["state"] not in (PRIORITY, SCHED):
        return False
    if _HELD in (job.get("urgency"), job.get("priority")):
        return True
    is_started = _queue_status(flux, system_attributes(jobspec).get("queue"), timeout).get("start", True)
    return not is_started or not _fits(jobspec, _eligible(flux, jobspec, timeout))


def head_of_queue(flux: Flux, job: dict[str, Any], timeout: float) -> int | None:
    """The id of another job that must start before this one; None if there is none, or if the scheduler backfills."""
    if job["state"] != SCHED:
        return None
    config = flux.rpc("config.get", nodeid=0).get(timeout)
    if any(policy != "fcfs" for policy in queue_policies(config, per_queue=True)):
        return None
    head = _first_ahead(flux, job["id"], job.get("queue"), timeout)
    return head["id"] if head else None


def _is_recovered(flux: Flux, timeout: float) -> bool:
    return "broker.recovery-mode" in flux.rpc("attr.list", nodeid=0).get(timeout)["names"]


def _dependency(text: str) -> str:
    """Describe a dependency from `job-list`, such as ``after-success=123``, with the job id in F58."""
    scheme, _, value = text.partition("=")
    return f"{scheme} of job {f58(int(value))}" if value.isdecimal() and scheme != "begin-time" else text


def _pending_reason(flux: Flux, jobid: int, jobspec: Jobspec, timeout: float) -> Finding:
    queue = system_attributes(jobspec).get("queue")
    status = _queue_status(flux, queue, timeout)
    if not status.get("start", True):
        reason = status.get("stop_reason") or status.get("reason")
        fact = f"waiting because queue {queue or 'default'} is stopped" + (f" ({reason})" if reason else "")
        remedy = "start the queue with flux_instance.start_queue() or `flux queue start --all`"
        return Finding("queue-stopped", fact, remedy)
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
        if delay := _describe_delay(flux, SCHED, timeout):
            return Finding("job-pending", delay, is_guess=True)
    where = "" if not system_attributes(jobspec).get("constraints") else " on the nodes that it may use"
    supply = f"{cause}: it needs {_needs(jobspec)}; {_free(jobspec, resources)} are free{where}"
    unavailable = dict(_unavailable(flux, timeout))
    fact = "; ".join((supply, *unavailable))
    if fits:
        return Finding("job-pending", fact, is_guess=True)
    if unavailable and not _fits(jobspec, ResourceList(resources.all, resources.down, ResourceSet())):
        return Finding("nodes-unavailable", fact, " and ".join(dict.fromkeys(unavailable.values())))
    return Finding("resources-busy", fact)


def _describe_delay(flux: Flux, state: int, timeout: float) -> str:
    """Name the ``state-wait`` or ``queue-wait`` that keeps jobs in a state; empty if there is none."""
    # With this payload, an embedded broker also shows its owner the tables that a site does not have.
    config = flux.rpc("config.get", {"banks": True}, nodeid=0).get(timeout)
    if TABLE not in config or is_real_broker(flux, timeout):
        return ""
    model, key = config[TABLE], STATE_WAIT
    if state == SCHED:
        key = longer_delay(model, "queue-wait")
    elif state == CLEANUP:
        is_modelled = is_idle(config.get("job-manager", {}).get("epilog"))
        if not is_modelled or longer_delay(model, "epilog") != STATE_WAIT:
            return ""
    return f"waiting for the site's {key} of {model[key]}" if seconds_of(model, key) else ""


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
    available = _idle(resources) if counts.exclusive else resources.free
    for node in available.nodes.values():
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


def _unavailable(flux: Flux, timeout: float) -> Iterator[tuple[str, str]]:
    """The ranks on which no jobs can run, with the reasons, and the remedy for each."""
    status = flux.rpc("resource.status", nodeid=0).get(timeout)
    if status.get("offline"):
        remedy = "start the offline brokers with flux_instance.brokers[RANK].start()"
        yield f"offline: {ranks_text(status['offline'])}", remedy
    for ranks, drain in status.get("drain", {}).items():
        fact = f"drained: {ranks_text(ranks)}" + (f" ({drain['reason']})" if drain.get("reason") else "")
        yield fact, "return the drained nodes to service with flux_instance.undrain(RANKS)"


def ranks_text(idset: str) -> str:
    """Return ``rank 0`` or ``ranks 0-3``."""
    return f"rank {idset}" if idset.isdecimal() else f"ranks {idset.strip('[]')}"
