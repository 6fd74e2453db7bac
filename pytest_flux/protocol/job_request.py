"""Read what a job asks for from its jobspec (RFC 14, RFC 25): name, script and resources."""

from __future__ import annotations

import binascii
from typing import Any, NamedTuple

from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, set_path, system_attributes


class Totals(NamedTuple):
    """Resources of a whole job. ``nodes`` is None if the job leaves the number of nodes to the scheduler."""

    nodes: int | None
    cores: int
    gpus: int


def with_updates(jobspec: Jobspec, events: list[Any]) -> Jobspec:
    """Apply the ``jobspec-update`` events of an event log (RFC 21) to ``jobspec``, and return it."""
    for event in events:
        if event["name"] == "jobspec-update":
            for path, value in event["context"].items():
                set_path(jobspec, path, value)
    return jobspec


def command_of(jobspec: Jobspec) -> list[str]:
    """Return the command and its arguments."""
    command = jobspec["tasks"][0]["command"]
    return [command] if isinstance(command, str) else list(command)


def name_of(jobspec: Jobspec) -> str:
    """Return the name that `flux jobs` shows: the job name, or else the base name of the command."""
    program = command_of(jobspec)[0]
    return str(system_attributes(jobspec).get("job", {}).get("name") or program.rpartition("/")[2] or program)


def script_of(jobspec: Jobspec) -> str | None:
    """Return the script of a batch job, which travels in the jobspec as a file (RFC 37)."""
    script = (system_attributes(jobspec).get("files") or {}).get("script")
    if script is None or "{{tmpdir}}/script" not in command_of(jobspec):
        return None
    if script.get("encoding") == "base64":
        return binascii.a2b_base64(script["data"]).decode(errors="replace")
    return str(script["data"])


def requested(jobspec: Jobspec) -> Totals:
    """Return the resources that the job asks for. For whole nodes, the cores and GPUs are lower bounds."""
    counts = jobspec_counts(jobspec)
    # If the tasks do not divide evenly among the nodes, the jobspec has more slots than tasks. Flux allocates all.
    return Totals(counts.nnodes or None, counts.nslots * counts.cores_per_slot, counts.nslots * counts.gpus_per_slot)


def wants_whole_nodes(jobspec: Jobspec) -> bool:
    """Whether the job asks for exclusive nodes without saying how many cores it needs, as ``flux batch -N4`` does."""
    counts = jobspec_counts(jobspec)
    return counts.exclusive and counts.nslots * counts.cores_per_slot == counts.nnodes


def task_count(jobspec: Jobspec, nodes: int | None, cores: int) -> int | None:
    """Return the number of tasks on that many nodes and cores, or None if it depends on an unknown node count."""
    per_resource = system_attributes(jobspec).get("shell", {}).get("options", {}).get("per-resource")
    if per_resource is None:
        return int(jobspec["tasks"][0]["count"].get("total") or jobspec_counts(jobspec).nslots)
    units = nodes if per_resource.get("type") == "node" else cores
    return None if units is None else units * int(per_resource.get("count", 1))


def counted(count: int, noun: str) -> str:
    """Return ``1 core`` or ``4 cores``."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"
