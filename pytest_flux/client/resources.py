"""The resources of an instance: list, drain and undrain them."""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable, Collection

from pytest_flux.client.releases import running_housekeeping
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.resource_set import ResourceSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Connection

STATES = ("up", "down", "allocated", "free", "all")
"""The states that :meth:`ResourceList.of` accepts."""


class ResourceList:
    """The resources of the scheduler, by state."""

    def __init__(self, everything: ResourceSet, down: ResourceSet, allocated: ResourceSet) -> None:
        self.all = everything
        self.down = down
        self.allocated = allocated

    @classmethod
    def decode(cls, answer: dict[str, Any]) -> ResourceList:
        """Decode the answer of ``resource.sched-status``. Absent members mean no resources. Raises ProtocolError."""
        return cls(*(decode_optional_set(answer.get(state)) for state in ("all", "down", "allocated")))

    @property
    def up(self) -> ResourceSet:
        """The resources that are not down."""
        return self.all.subtract(self.down)

    @property
    def free(self) -> ResourceSet:
        """The resources that are neither down nor allocated."""
        return self.up.subtract(self.allocated)

    def of(self, state: str) -> ResourceSet:
        """The resources in one of the ``STATES``."""
        found: ResourceSet = getattr(self, state)
        return found

    def changed(self, change: Callable[[ResourceSet], ResourceSet]) -> ResourceList:
        """A new list, with ``change`` applied to every set."""
        return ResourceList(change(self.all), change(self.down), change(self.allocated))


def decode_optional_set(value: object) -> ResourceSet:
    """Decode an R that may be missing or empty. The node list of an empty R is invalid."""
    return ResourceSet.decode(value) if value_at(value, "execution", "R_lite") else ResourceSet()


class Drain(namedtuple("Drain", "timestamp reason")):
    """The reason and the time of a rank's drain."""

    __slots__ = ()
    timestamp: float
    reason: str


class ResourceStatus:
    """Resources as administrators see them: the ranks in each state, and the reasons of drains."""

    def __init__(self, status: dict[str, Any], allocated: Collection[int], housekeeping: Collection[int]) -> None:
        self.resources = decode_optional_set(status["R"])
        self.all = frozenset(self.resources)
        self.online, self.offline, self.exclude = (
            frozenset(decode_idset(status[name])) for name in ("online", "offline", "exclude")
        )
        self.torpid = frozenset(decode_idset(status.get("torpid", "")))
        self.allocated = frozenset(allocated)
        self.housekeeping = frozenset(housekeeping)
        self.drains = {
            rank: Drain(entry["timestamp"], entry["reason"])
            for ranks, entry in status["drain"].items()
            for rank in decode_idset(ranks)
        }

    @property
    def draining(self) -> frozenset[int]:
        """Drained ranks that still have jobs."""
        return frozenset(self.drains) & self.allocated

    @property
    def drained(self) -> frozenset[int]:
        """Drained ranks without jobs."""
        return frozenset(self.drains) - self.allocated

    @property
    def avail(self) -> frozenset[int]:
        """Ranks on which jobs may run."""
        return self.all - self.exclude - frozenset(self.drains) - self.torpid

    def of(self, state: str) -> frozenset[int]:
        """The ranks in a state."""
        found: frozenset[int] = getattr(self, state)
        return found

    def keep(self, ranks: Collection[int]) -> None:
        """Remove all ranks except ``ranks`` from this status."""
        kept = frozenset(ranks)
        for name in ("all", "online", "offline", "exclude", "torpid", "allocated"):
            setattr(self, name, getattr(self, name) & kept)
        self.drains = {rank: drain for rank, drain in self.drains.items() if rank in kept}

    def hosts(self, ranks: Collection[int]) -> list[str]:
        """The names of the hosts of ranks."""
        nodes = self.resources.nodes
        return [nodes[rank].hostname for rank in sorted(ranks) if rank in nodes]


class Resources:
    """The resources of the instance that a handle is connected to."""

    def __init__(self, flux: Connection) -> None:
        self.flux = flux

    def list(self) -> ResourceList:
        """The resources of the scheduler."""
        return ResourceList.decode(self.flux.rpc("resource.sched-status", nodeid=0).get())

    def status(self) -> ResourceStatus:
        """The states of all ranks. If a service is missing, no rank is in the states that it reports."""
        status = self.flux.rpc("resource.status", nodeid=0)
        schedule = self.flux.rpc("resource.sched-status", nodeid=0)
        stats = self.flux.rpc("job-manager.stats-get", nodeid=0)
        answer = status.get()
        try:
            allocated = tuple(ResourceList.decode(schedule.get()).allocated)
        except FluxError:
            allocated = ()
        try:
            running = running_housekeeping(stats.get())
        except FluxError:
            running = {}
        housekeeping = [rank for entry in running.values() for rank in decode_idset(entry["allocated"])]
        return ResourceStatus(answer, allocated, housekeeping)

    def drain(self, targets: str, reason: str | None = None, *, mode: str | None = None) -> None:
        """Stop new jobs from starting on some ranks (an idset) or hosts (a hostlist).

        ``mode`` applies to ranks that are drained already: "update" keeps their reason, "overwrite" replaces it,
        "force-overwrite" also replaces the time. Without a mode, such ranks raise FluxError EEXIST.
        """
        self._change("resource.drain", targets, reason, mode)

    def undrain(self, targets: str, reason: str | None = None, *, mode: str | None = None) -> None:
        """Let new jobs start again on drained ranks (an idset) or hosts (a hostlist)."""
        self._change("resource.undrain", targets, reason, mode)

    def _change(self, topic: str, targets: str, reason: str | None, mode: str | None) -> None:
        request = {"targets": targets}
        if mode is not None:
            request["mode"] = mode
        if reason:
            request["reason"] = reason
        self.flux.rpc(topic, request, nodeid=0).get()


def in_queue(resources: ResourceSet, queue: dict[str, Any]) -> ResourceSet:
    """The resources with the properties that a queue requires. ``^NAME`` excludes a property (RFC 31)."""
    ranks = frozenset(resources)
    for required in queue.get("requires") or ():
        having = resources.properties.get(required.removeprefix("^"), frozenset())
        ranks = ranks - having if required.startswith("^") else ranks & having
    return resources.select(sorted(ranks))


def ranks_of(targets: str, resources: ResourceSet) -> frozenset[int]:
    """The ranks in an idset, or the lowest rank on each host of a hostlist, as in flux-core. Raises ValueError."""
    try:
        return frozenset(decode_site_idset(targets))
    except ValueError:
        hosts = frozenset(decode_hostlist(targets))
        # Insert ranks in descending order, so that the lowest rank of a host remains.
        lowest = {node.hostname: rank for rank, node in sorted(resources.nodes.items(), reverse=True)}
        return frozenset(rank for host, rank in lowest.items() if host in hosts)
