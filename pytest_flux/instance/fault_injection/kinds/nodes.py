"""Faults of nodes.

Faults may overlap in time and in nodes. A node recovers when the last of its faults ends, unless the test itself has
drained it or killed its broker.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar

from pytest_flux.client import nodes
from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.client.nodes import Nodes
from pytest_flux.client.resources import ResourceList
from pytest_flux.instance.fault_injection.base import REASON, Lasting, OfStep
from pytest_flux.instance.fault_injection.step_nodes import rank_of_step
from pytest_flux.instance.fault_injection.target import Instance, Settings
from pytest_flux.instance.job_selector import IdOfJob
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from typing import Self

    from pytest_flux.instance.fault_injection.base import JobSelector
    from pytest_flux.instance.fault_injection.known_jobs import KnownJob

_POLL_INTERVAL = 0.005


@dataclass(frozen=True, kw_only=True, repr=False)
class OfNodes(Lasting):
    """A fault of the nodes that one of ``rank``, ``host``, ``queue`` and ``job`` selects.

    With ``job``, the fault waits until that job runs, and hits one of its nodes: the last, or the one with the index
    ``node``.
    """

    rank: Nodes | None = None
    host: str | Iterable[str] | None = None
    queue: str | None = None
    job: JobSelector | None = None
    node: int | None = None

    kills_broker: ClassVar[bool] = False
    _selectors: ClassVar[tuple[str, ...]] = ("rank", "host", "queue", "job")

    def __post_init__(self) -> None:
        super().__post_init__()
        kind = type(self).__name__
        given = [name for name in self._selectors if getattr(self, name) is not None]
        if len(given) != 1 and given != ["job", "step"]:
            *others, last = (f"{name}=" for name in self._selectors)
            got = " and ".join(f"{name}=" for name in given) or "none"
            raise TypeError(f"{kind}(): expected exactly one of {', '.join(others)} and {last}, got {got}")
        if self.node is not None and (not self._selects_job or type(self.node) is not int):
            raise TypeError(f"{kind}(node={self.node!r}): expected an index among the nodes of job=; or use host=")
        name, value = given[0], getattr(self, given[0])
        if name == "queue" and not isinstance(value, str):
            raise TypeError(f"{kind}(queue={value!r}): expected the name of a queue")
        if name in ("rank", "host"):
            if isinstance(value, Iterable) and not isinstance(value, str):
                value = tuple(value)
                object.__setattr__(self, name, value)
            try:
                nodes.as_targets(value)
            except (TypeError, ValueError) as error:
                raise type(error)(f"{kind}({name}={value!r}): {error}") from None

    @property
    def _selects_job(self) -> bool:
        """Whether the node is that of a job or step, and so is not known in advance."""
        return self.rank is None and self.host is None and self.queue is None

    def validate(self, flux: Instance) -> None:
        """Raise ValueError if the instance lacks one of the nodes."""
        super().validate(flux)
        if not self._selects_job:
            self._select_ranks(flux, None)

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Replace the selector by ranks."""
        ranks = encode_idset(self._select_ranks(flux, job_id))
        changes: dict[str, Any] = dict.fromkeys((*self._selectors, "node", "after"))
        changes["rank"] = ranks
        return replace(self, **changes)

    def describe_target(self, flux: Instance) -> str:
        """The hosts, or the ranks if brokers share a host."""
        resources = nodes.read_status(flux.client).resources
        if len(set(resources.hosts)) < len(resources):
            return f"rank {self.rank}"
        return resources.select(self._ranks).nodelist

    @property
    def _ranks(self) -> set[int]:
        """The ranks, after :meth:`aim`."""
        return set(decode_idset(str(self.rank)))

    def _ranks_without(self, others: Sequence[OfNodes]) -> set[int]:
        return self._ranks.difference(*(other._ranks for other in others))

    def _select_ranks(self, flux: Instance, job_id: int | None) -> list[int]:
        if job_id is not None:
            return [nodes.rank_of_job(flux.client, job_id, self.node)]
        if self.queue is not None:
            return nodes.ranks_of_queue(flux.client, self.queue)
        resources = nodes.read_status(flux.client).resources
        if self.host is not None:
            return nodes.ranks_of_hosts(resources, nodes.as_targets(self.host))
        assert self.rank is not None
        return nodes.ranks_of_targets(resources, nodes.as_targets(self.rank))


@dataclass(frozen=True, kw_only=True, repr=False)
class lose(OfStep, OfNodes):  # noqa: N801
    """Nodes die, along with everything that runs on them. They boot again when the fault ends.

    Select them with ``rank=2``, ``host="gpu[1-4]"``, ``queue="gpu"``, or ``job=3`` for one node of a job.
    ``rank`` also takes an idset or a list, and ``host`` a list such as ``job.hosts``. ``job`` waits until the job
    runs, and selects its last node, or the one with the index ``node``.

    ``step`` selects a step as for :class:`kill`, and needs embedded brokers. Unless ``node`` is given, the fault
    takes the step's last node whose loss the allocation survives. If there is none, as for a step that runs only on
    the allocation's first node, the allocation fails too.

    Without fake nodes, the brokers below a lost one in the overlay tree are lost with it.

    `flux resource status` shows a lost node as offline, which takes a real Flux a few seconds. `flux resource list`
    may omit the node instead of listing it as down.
    """

    kills_broker = True
    _selectors = (*OfNodes._selectors, "step")

    def needs_embedded_for(self, settings: Settings) -> bool:
        """Whether the fault switches fake nodes off, or selects a step."""
        return settings.has_fake_nodes or self.step is not None

    def dooms(self, job: KnownJob) -> bool:
        """Whether a step cannot succeed without the node. An instance may."""
        return self.step is not None and not job.is_instance

    def _select_ranks(self, flux: Instance, job_id: int | None) -> list[int]:
        if isinstance(self.step, IdOfJob):
            ranks = [rank_of_step(self.step.job, self.node)]
        elif isinstance(self.rank, int) and not flux.settings.has_fake_nodes:
            # A broker can be killed even in an instance that has no resource service.
            ranks = [self.rank]
        else:
            ranks = super()._select_ranks(flux, job_id)
        if flux.settings.has_fake_nodes:
            return ranks
        if max(ranks) >= len(flux.brokers):
            valid = encode_idset(range(len(flux.brokers))) or "none, because another process started the instance"
            raise ValueError(f"the instance has no rank {max(ranks)} that can be lost; valid ranks: {valid}")
        if 0 in ranks and self.rank != 0:
            raise ValueError(
                "this selects rank 0, and the whole instance would exit with its broker; use fake nodes, keep jobs "
                'off that rank with conf={"resource": {"exclude": "0"}}, or pass rank=0 if that is intended'
            )
        return ranks

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Also add the brokers that would lose their parent, and leave out those that the test has killed."""
        aimed = super().aim(flux, job_id, others)
        if flux.settings.has_fake_nodes:
            return aimed
        # They would exit anyway, but start the exit timeout, and not return with their parent.
        orphans = flux.lifecycle.run.ends.descendants_of(aimed._ranks - {0})
        aimed = replace(aimed, rank=encode_idset(aimed._ranks | orphans))
        dead = {rank for rank in aimed._ranks_without(others) if not flux.brokers[rank].is_running}
        # Brackets, because the idset may be empty.
        return replace(aimed, rank=encode_idset(aimed._ranks - dead) or "[]")

    def begin(self, flux: Instance) -> None:
        """Kill the brokers, or switch the fake nodes off."""
        if flux.settings.has_fake_nodes:
            _switch_fake_nodes(flux, self._ranks, on=False)
            return
        # Children first, so that none exits by itself.
        for rank in sorted(self._ranks, reverse=True):
            broker = flux.brokers[rank]
            if broker.is_running:
                broker._lose()
                broker.wait()

    def wait_until_visible(self, flux: Instance, deadline: float) -> None:
        """Wait until the nodes count as down, including those whose brokers the test has just killed."""
        if flux.settings.has_fake_nodes:
            return
        ranks = self._ranks.union(flux.lifecycle.run.ends.killed)
        # Poll, because no request waits for a change of the resource list.
        while (left := deadline - time.monotonic()) > 0 and not ranks.isdisjoint(_ranks_up(flux, left)):
            time.sleep(_POLL_INTERVAL)

    def end(self, flux: Instance, others: Sequence[lose]) -> None:
        """Start the brokers again, and wait until jobs can run on the nodes."""
        ranks = self._ranks_without(others)
        if flux.settings.has_fake_nodes:
            _switch_fake_nodes(flux, ranks, on=True)
            return
        for rank in sorted(ranks):
            if not flux.brokers[rank].is_running:
                flux.brokers[rank].start()
                up = len(flux.brokers) - len(flux.lifecycle.run.ends.killed)
                flux.rpc("resource.monitor-waitup", {"up": up}, rank=0)


def _ranks_up(flux: Instance, timeout: float) -> set[int]:
    """The ranks that are online, or up in the resource list, which flux-core updates later."""
    online = decode_idset(flux.rpc("resource.status", rank=0, timeout=timeout)["online"])
    listed = ResourceList.decode(flux.rpc("resource.sched-status", rank=0, timeout=timeout))
    return {*online, *listed.up}


def _switch_fake_nodes(flux: Instance, ranks: set[int], *, on: bool) -> None:
    # All in one request: otherwise, a waiting job could start on a node that is about to be switched off.
    if ranks:
        flux.rpc("resource.fake-power", {"ranks": encode_idset(ranks), "on": on})


@dataclass(frozen=True, kw_only=True, repr=False)
class drain(OfNodes):  # noqa: N801
    """Nodes are drained: their jobs continue, but no new jobs start on them. Select them as for :class:`lose`."""

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Also leave out the nodes that a fault of another fixture or process has drained, and will undrain."""
        aimed = super().aim(flux, job_id, others)
        if flux.lifecycle.can_be_restored:
            return aimed
        drains = nodes.read_status(flux.client).drains
        taken = {rank for rank in aimed._ranks_without(others) if rank in drains and drains[rank].reason == REASON}
        return replace(aimed, rank=encode_idset(aimed._ranks - taken) or "[]")

    def begin(self, flux: Instance) -> None:
        """Drain the nodes. Those that are drained already keep their reason."""
        if ranks := self._ranks - nodes.read_status(flux.client).drains.keys():
            flux.rpc("resource.drain", {"targets": encode_idset(ranks), "reason": REASON, "mode": "update"}, rank=0)

    def has_survived(self, flux: Instance) -> bool:
        """Whether one of the nodes is still drained."""
        return not self._ranks.isdisjoint(nodes.read_status(flux.client).drains)

    def end(self, flux: Instance, others: Sequence[drain]) -> None:
        """Undrain the nodes that only a fault has drained."""
        drains = nodes.read_status(flux.client).drains
        ranks = [rank for rank in self._ranks_without(others) if rank in drains and drains[rank].reason == REASON]
        if not ranks:
            return
        by_reason: dict[str, list[int]] = {}
        reasons = _requested_reasons(flux)
        for rank in ranks:
            by_reason.setdefault(reasons.get(rank, REASON), []).append(rank)
        for reason, group in by_reason.items():
            request = {"targets": encode_idset(group)}
            if reason != REASON:
                flux.rpc("resource.drain", {**request, "reason": reason, "mode": "overwrite"}, rank=0)
                continue
            # The code under test may have undrained a node since we looked.
            with suppress(FluxError):
                flux.rpc("resource.undrain", request, rank=0)


def _requested_reasons(flux: Instance) -> dict[int, str]:
    """The reason in the last request to drain each rank. `flux resource drain --update` leaves no other trace."""
    reasons: dict[int, str] = {}
    for event in decode_eventlog(Kvs(flux.client, PRIMARY).get_text("resource.eventlog")):
        if event["name"] == "drain":
            context = event["context"]
            reasons.update(dict.fromkeys(decode_idset(context["idset"]), context.get("reason") or ""))
    return reasons
