"""Who holds which resources, read from the jobs themselves, and where these allocations overlap."""

from __future__ import annotations

import errno
import json
from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.commands.command import CommandError, reason
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.eventlog import Event


class Holder(NamedTuple):
    """A job, or its housekeeping. ``housekeeping`` is its entry in the job manager's statistics; empty for a job."""

    jobid: int
    resources: ResourceSet
    events: Sequence[Event]
    housekeeping: dict[str, Any]

    @property
    def name(self) -> str:
        """The kind of the holder, and the job's id."""
        return f"{'housekeeping' if self.housekeeping else 'job'} {f58(self.jobid)}"


class Conflict(NamedTuple):
    """Resources that two holders have at the same time."""

    first: Holder
    second: Holder
    overlap: ResourceSet


def require_owner(error: FluxError, topic: str) -> None:
    """Raise CommandError if a request was not permitted: a check of only some jobs would prove nothing."""
    if error.errnum == errno.EPERM:
        raise CommandError(f"{topic}: {reason(error)}")


def find_holders(
    flux: Flux, running: list[int], housekeeping: dict[int, dict[str, Any]]
) -> tuple[list[Holder], list[tuple[int, str]]]:
    """Return the holders that the job manager counts, and the other jobs, each with the reason for skipping it."""
    holders, skipped = [], []
    candidates: list[tuple[int, dict[str, Any]]] = [*((jobid, {}) for jobid in running), *housekeeping.items()]
    for jobid, entry in candidates:
        try:
            found = flux.jobs.lookup(jobid, "R", "eventlog")
        except FluxError as error:
            require_owner(error, "job-info.lookup")
            skipped.append((jobid, f"lookup failed: {reason(error)}"))
            continue
        resources, events = ResourceSet.decode(json.loads(found["R"])), decode_eventlog(found["eventlog"])
        if entry:
            holders.append(Holder(jobid, resources.select(decode_idset(entry["allocated"])), events, entry))
        elif why := _reason_to_skip(events):
            skipped.append((jobid, why))
        else:
            holders.append(Holder(jobid, resources, events, {}))
    return holders, skipped


def _reason_to_skip(events: Sequence[Event]) -> str:
    if any(event["name"] == "free" for event in events):
        return "free posted"
    if any(event["name"] == "set-flags" and "alloc-bypass" in event["context"]["flags"] for event in events):
        return "alloc-bypass"
    return ""


def sharing_ranks(holders: list[Holder]) -> list[tuple[Holder, Holder]]:
    """The pairs of holders that have a rank in common. No others can overlap."""
    by_rank: dict[int, list[int]] = {}
    for index, holder in enumerate(holders):
        for rank in holder.resources:
            by_rank.setdefault(rank, []).append(index)
    pairs = {pair for indices in by_rank.values() for pair in combinations(indices, 2)}
    return [(holders[first], holders[second]) for first, second in sorted(pairs)]


def find_conflicts(pairs: list[tuple[Holder, Holder]]) -> Iterator[Conflict]:
    """Yield the pairs that have a core or a GPU in common."""
    for first, second in pairs:
        if overlap := first.resources.intersect(second.resources):
            yield Conflict(first, second, overlap)
