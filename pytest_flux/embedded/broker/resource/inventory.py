"""The resources of the instance, on rank 0: R, its origin, and the state of each rank (RFC 20, RFC 44)."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.boot.recovery import is_recovery
from pytest_flux.embedded.broker.resource.config import JOURNAL_MAX, decode_config
from pytest_flux.embedded.broker.resource.discovery import core_count, described_node, gpu_count
from pytest_flux.embedded.broker.resource.journal import EVENTLOG, Journal
from pytest_flux.embedded.broker.resource.membership import with_membership
from pytest_flux.environment import site_environ
from pytest_flux.environment.site_idset import decode_site_ranges
from pytest_flux.findings.pitfalls import explain
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, decode_hostlist, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.resource_set import Node, ResourceSet
from pytest_flux.protocol.stdlog import LOG_ERR, LOG_INFO
from pytest_flux.protocol.verification import DEFAULT
from pytest_flux.system.sockets import gethostname

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.ports import Groups
    from pytest_flux.embedded.broker.kvs import Kvs
    from pytest_flux.embedded.broker.lifecycle.enclosing import Enclosing
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.reactor.clock import Clock

# Drained ranks, which get no new jobs (RFC 44, "drain"; flux-core's resource/drain.c).

MODES = {None: 0, "update": 0, "overwrite": 1, "force-overwrite": 2}
"""The modes for draining ranks that are already drained, and their numbers in events (``overwrite``)."""


class Drained(NamedTuple):
    """The time at which a rank was drained, in seconds since the epoch, and the reason."""

    timestamp: float
    reason: str | None


class Drains:
    """The drained ranks of an instance."""

    def __init__(self) -> None:
        self._drained: dict[int, Drained] = {}

    def __contains__(self, rank: object) -> bool:
        return rank in self._drained

    def ranks(self) -> set[int]:
        """Return all drained ranks."""
        return set(self._drained)

    def check_drain(self, ranks: Iterable[int], excluded: Iterable[int]) -> None:
        """Raise FluxError EEXIST if a rank is drained with a reason, EINVAL if one is excluded."""
        excluded = set(excluded)
        drained = {rank for rank in ranks if rank in self._drained and self._drained[rank].reason is not None}
        refused = drained | {rank for rank in ranks if rank in excluded}
        if refused:
            how = " or ".join(
                word for word, ids in (("already drained", drained), ("excluded", excluded & refused)) if ids
            )
            raise FluxError(errno.EEXIST if drained else errno.EINVAL, f"{_name(refused)} {how}")

    def drain(self, ranks: Iterable[int], timestamp: float, reason: str | None, overwrite: int) -> None:
        """Drain ranks. If a rank is already drained, ``overwrite`` 0 keeps time and reason, 1 the time, 2 neither."""
        for rank in ranks:
            before = self._drained.get(rank)
            if before is None or overwrite == 2:
                self._drained[rank] = Drained(timestamp, reason)
            elif overwrite or before.reason is None:
                self._drained[rank] = before._replace(reason=reason)

    def check_undrain(self, ranks: Iterable[int]) -> None:
        """Raise FluxError EEXIST if a rank is not drained."""
        others = [rank for rank in ranks if rank not in self._drained]
        if others:
            raise FluxError(errno.EEXIST, f"{_name(others)} not drained")

    def undrain(self, ranks: Iterable[int]) -> None:
        """Mark ranks as not drained."""
        for rank in ranks:
            self._drained.pop(rank, None)

    def encode(self) -> dict[str, Any]:
        """``{idset: {timestamp, reason}}``. Ranks with the same time, in seconds, and reason share an entry."""
        groups: dict[tuple[float, str], list[int]] = {}
        for rank in sorted(self._drained):
            timestamp, reason = self._drained[rank]
            groups.setdefault((float(round(timestamp)), reason or ""), []).append(rank)
        return {
            encode_idset(ranks): {"timestamp": timestamp, "reason": reason}
            for (timestamp, reason), ranks in groups.items()
        }


def _name(ranks: Iterable[int]) -> str:
    ids = set(ranks)
    return f"rank{'s' if len(ids) > 1 else ''} {encode_idset(ids)}"


def decode_targets(text: str, resources: ResourceSet, size: int) -> set[int]:
    """The ranks that an idset or hostlist describes, in an instance of ``size`` brokers.

    Raises FluxError EINVAL, in flux-core's words, if the text is neither, or is empty, or out of range.
    """
    try:
        ranges = decode_site_ranges(text)
    except ProtocolError:
        return _ranks_of_hosts(text, resources)
    if not ranges:
        raise FluxError(errno.EINVAL, "idset is empty")
    if ranges[-1][1] >= max(size, len(resources)):
        raise FluxError(errno.EINVAL, "idset is out of range")
    return {rank for first, last in ranges for rank in range(first, last + 1)}


_MANY_MISSING = 1 << 12


def _ranks_of_hosts(text: str, resources: ResourceSet) -> set[int]:
    try:
        ranges = decode_host_ranges(text)
    except ProtocolError as error:
        raise FluxError(errno.EINVAL, f"invalid targets: Hostlist cannot be decoded{limit_note(error)}") from None
    known: dict[str, set[int]] = {}
    for rank, node in resources.nodes.items():
        known.setdefault(node.hostname, set()).add(rank)
    if not ranges:
        raise FluxError(errno.EINVAL, "idset is empty")
    # The error lists all missing hosts. If these are too many, the error shows the beginning of the request instead.
    if sum(found.size for found in ranges) > len(known) + _MANY_MISSING:
        raise FluxError(errno.EINVAL, f"invalid targets: invalid hosts: {text[:200]}")
    wanted = expand(ranges)
    missing = [host for host in wanted if host not in known]
    if missing:
        raise FluxError(errno.EINVAL, f"invalid targets: invalid hosts: {encode_hostlist(missing)}")
    return {rank for host in wanted for rank in known[host]}


KEY = "resource.R"
_CHECKPOINT = "checkpoint.resource"


class Inventory:
    """The resources and the state of all ranks.

    With ``force_up``, every rank counts as online. With ``is_strict``, an invalid configuration or log raises
    FluxError EINVAL.

    ``on_change`` is called whenever the usable resources change, and ``expires`` when their end time changes.
    ``allocated`` returns the resources that jobs hold.

    ``since`` is the time at which the instance found its resources, in seconds since the epoch. The first events get
    this time, even if the inventory is created much later.

    With ``keeps_history``, events of earlier runs are never deleted.

    While ``is_muted`` is set, the scheduler must ignore changes.
    """

    def __init__(
        self,
        size: int,
        attributes: Attributes,
        config: dict[str, Any],
        log: BrokerLog,
        clock: Clock,
        groups: Groups,
        kvs: Kvs,
        enclosing: Enclosing | None,
        *,
        powered_off: set[int],
        since: float,
        is_strict: bool = False,
        force_up: bool = False,
        keeps_history: bool = False,
    ) -> None:
        self._size = size
        self._attributes = attributes
        self._log = log
        self._clock = clock
        self._groups = groups
        self._kvs = kvs
        self._enclosing = enclosing
        self.on_change: list[Callable[[], None]] = []
        self.expires: Callable[[float], None] = lambda _: None
        self.allocated: Callable[[], ResourceSet] = ResourceSet
        self.resources = ResourceSet()
        # The same without the properties of queues that name their hosts.
        self._stored = self.resources
        self._queues = config.get("queues")
        self.method = ""
        self.drains = Drains()
        self.online: set[int] = set()
        self.torpid: set[int] = set()
        self.excluded: set[int] = set()
        self.lost: set[int] = set()
        self._members: set[int] = set()
        self._override: set[int] | None = None
        # The router's set, which outlives a reload of the resource module.
        self._powered_off = powered_off
        self.is_muted = self._watching = False
        self._since = since
        self.journal = Journal(kvs, self._time)
        self._config = decode_config({})
        self._is_strict = is_strict
        try:
            self._config = decode_config(config, site_environ.release())
        except ProtocolError as error:
            self._report_error(str(error))
        # In recovery mode, all ranks stay offline, even fake ones.
        self._force_up = (force_up or self._config.fake) and not is_recovery(attributes)
        self.journal.set_limit(self._config.journal_max)
        self._is_recovery = is_recovery(attributes)
        past: list[Event] = []
        try:
            hosts = decode_hostlist(self._attributes.get("hostlist") or "")
            past = self.journal.recall(
                hosts, lambda text: log.write(LOG_INFO, text, "resource"), upgrades=not self._is_recovery
            )
        except ProtocolError as error:
            self._report_error(f"{EVENTLOG}: {error}")
        self._begin(past, keeps_all=keeps_history or self._is_recovery)
        self._verify()

    def _time(self) -> float:
        if self._watching:
            return self._clock.time()
        # Give each event a different time, because clients ask for all events after the time of the last event that
        # they know.
        self._since += 1e-6
        return self._since

    def _report_error(self, text: str) -> None:
        self._log.write(LOG_ERR, text, "resource")
        if self._is_strict:
            raise FluxError(errno.EINVAL, text)

    # -- start

    def _begin(self, past: list[Event], *, keeps_all: bool) -> None:
        everybody = encode_idset(range(max(self._size, len(self._config.resources or ()))))
        nodelist = self._attributes.get("hostlist") or ""
        online = everybody if self._force_up else ""
        self.journal.post("restart", {"ranks": everybody, "online": online, "nodelist": nodelist}, commit=False)
        self.online = self._forced()
        self._adopt(*self._find())
        # If resources are not configured, the inventory is incomplete until all brokers have reported theirs, as in
        # flux-core.
        is_known = self.method != "dynamic-discovery"
        if not is_known:
            self._follow_brokers()
        since, drained = self._checkpoint()
        # Older releases of flux-core write no checkpoint, and find their drained nodes only in the log. A checkpoint
        # would make our next start truncate that log.
        self._has_only_log = bool(past) and not since and not self._is_strict
        if not keeps_all:
            self.journal.truncate(past, self._forget_before(since))
        self._publish()
        if is_known:
            self._follow_brokers()
        self._recall(past, since, drained)
        self._watching = True
        if self._config.exclude:
            try:
                self.excluded = self.targets(self._config.exclude)
            except FluxError as error:
                text = f"error decoding exclude set {self._config.exclude}: {error.text}"
                self._log.write(LOG_ERR, text, "resource")
        # Excluded ranks cannot be drained. Log the change, or they would be drained again once they are included.
        if drained_before := self.excluded & self.drains.ranks():
            self.drains.undrain(drained_before)
            context = {"idset": encode_idset(drained_before), "nodelist": self._hosts(sorted(drained_before))}
            self.journal.post("undrain", context, commit=not self._is_recovery)

    def _follow_brokers(self) -> None:
        # In recovery mode, all ranks stay offline, even if their brokers are running.
        if not self._is_recovery:
            self._groups.watch("broker.online", self._online_changed)
            self._groups.watch("broker.torpid", self._torpid_changed)

    def _find(self) -> tuple[ResourceSet, str]:
        if self._config.resources is not None:
            if self._config.fake and not self._is_recovery:
                self.online = set(self._config.resources)
            return self._in_bootstrap_order(self._config.resources), self._config.method
        inherited = self._inherited()
        if inherited is not None and not self._config.rediscover:
            return inherited, "job-info"
        try:
            return self._saved(), "kvs"
        except FluxError, ProtocolError, ValueError:
            discovered = self._discover()
        if inherited is not None:
            discovered.starttime, discovered.expiration = inherited.starttime, inherited.expiration
        return discovered, "dynamic-discovery"

    def _saved(self) -> ResourceSet:
        resources = ResourceSet.decode(self._kvs.lookup_json(KEY))
        if not self._is_strict and not self._is_recovery and self._enclosing is None:
            # This is a restart. The time limit was that of the job in which the earlier run took place.
            resources.expiration = 0.0
        return resources

    def _in_bootstrap_order(self, resources: ResourceSet) -> ResourceSet:
        """Give each node the rank that its host has in ``[bootstrap]``, as flux-core does."""
        if self._attributes.get("broker.boot-method") != "config":
            return resources
        hosts = decode_hostlist(self._attributes.get("hostlist") or "")
        if hosts == resources.hosts or sorted(hosts) != sorted(resources.hosts):
            return resources
        rank_of = {host: rank for rank, host in enumerate(hosts)}
        return resources.renumbered({rank: rank_of[node.hostname] for rank, node in resources.nodes.items()})

    def _inherited(self) -> ResourceSet | None:
        """The resources from the enclosing instance, with ranks and cores renumbered from 0.

        Cores are renumbered because a broker is bound to the cores of its job, and counts only these. Gpus usually
        keep their numbers (flux-core's rlist_remap). None if there is no enclosing instance, or if the number of its
        nodes is not the number of brokers.
        """
        enclosing = self._enclosing
        given = enclosing.resources() if enclosing is not None else None
        if enclosing is None or given is None or len(given) != self._size:
            return None
        enclosing.on_expiration = self.set_expiration
        nodes = dict(enumerate(map(_as_bound, given.nodes.values())))
        if self._attributes.get("constrained-resources") == "1":
            # The job can open only its own gpus, which its libraries number from 0.
            nodes = {rank: node._replace(gpus=(1 << node.gpus.bit_count()) - 1) for rank, node in nodes.items()}
        properties = given.renumbered().properties
        return ResourceSet(
            nodes, properties, starttime=given.starttime, expiration=given.expiration, scheduling=given.scheduling
        )

    def _discover(self) -> ResourceSet:
        """Use the resources of this host for every broker. As in flux-core, each broker offers all of them."""
        norestrict = self._attributes.norestrict
        if (node := described_node(norestrict=norestrict)) is None:
            if (modelled := self._modelled()) is not None:
                return modelled
            node = Node("", (1 << core_count(norestrict=norestrict)) - 1, (1 << gpu_count(norestrict=norestrict)) - 1)
        hosts = (node.hostname or self._discovered_name(rank) for rank in range(self._size))
        return ResourceSet({rank: node._replace(hostname=host) for rank, host in enumerate(hosts)})

    def _discovered_name(self, rank: int) -> str:
        """flux-core finds the name of the machine, not of the broker, except with ``hosts=`` or on fake nodes."""
        if "PYTEST_FLUX_NAMED_NODES" in os.environ or self._attributes.has_fake_nodes or "jobid" in self._attributes:
            return self._attributes.host_of(rank)
        return gethostname()

    def _modelled(self) -> ResourceSet | None:
        """What the brokers of a job find on fake nodes: their part, or with norestrict all; otherwise None."""
        if not self._attributes.has_fake_nodes or self._enclosing is None:
            return None
        given = self._enclosing.all_resources() if self._attributes.norestrict else self._enclosing.resources()
        nodes = {} if given is None else {node.hostname: _as_bound(node) for node in given.nodes.values()}
        hosts = [self._attributes.host_of(rank) for rank in range(self._size)]
        return ResourceSet(dict(enumerate(nodes[host] for host in hosts))) if nodes.keys() >= set(hosts) else None

    def _verify(self) -> None:
        """Drain the ranks whose actual resources differ from the configuration, or from an earlier run."""
        modes = self._config.verify
        if self._config.noverify or self._is_recovery or self.method == "dynamic-discovery":
            return
        if self.method == "job-info" and modes is None:
            return
        modes = modes or DEFAULT
        for rank, actual in self._discover().nodes.items():
            expected = self.resources.nodes.get(rank)
            if expected is None:
                error_message = f"rank {rank} not found in expected ranks"
            else:
                error_message = modes.missing(rank, expected, actual) or modes.extra(rank, expected, actual)
            if error_message and rank not in self.drains and rank not in self.excluded:
                self._log.write(LOG_ERR, f"draining: {error_message}", "resource")
                self._drain({rank}, error_message, None)
                explain(f"rank {rank} was drained: {error_message}; for fake hosts, set resource.noverify to true")

    def define(self, resources: ResourceSet, method: str) -> None:
        """Use ``resources`` from now on. ``method`` tells their origin.

        Raises FluxError EINVAL, and changes nothing, if a queue names a host that they lack.
        """
        self._adopt(resources, method)
        self._publish()

    def _adopt(self, resources: ResourceSet, method: str) -> None:
        # A recovery must open the state, even with the configuration of a site that has since got other nodes.
        tolerate = partial(self._log.write, LOG_ERR, appname="resource") if self._is_recovery else None
        try:
            self.resources = with_membership(resources, {"queues": self._queues}, tolerate)
        except ProtocolError as error:
            raise FluxError(errno.EINVAL, str(error)) from None
        self._stored, self.method = resources, method

    def _publish(self) -> None:
        if not self._is_recovery:
            self._kvs.put_json(KEY, self._stored.encode())
        context = {"method": self.method}
        self.journal.post("resource-define", context, resources=self.resources.encode(), commit=not self._is_recovery)
        self._changed()

    def _forget_before(self, since: float) -> float:
        """The time before which events can be deleted.

        ``since`` is the time of the last checkpoint. Events after ``since`` are kept, because the checkpoint lacks
        them.
        """
        return min(self._clock.time() - self._config.history, since) if self._config.history else since

    def _checkpoint(self) -> tuple[float, dict[str, Any]]:
        """The time of the last checkpoint of an earlier run, and the drained ranks in it."""
        try:
            checkpoint = self._kvs.lookup_json(_CHECKPOINT)
            return float(checkpoint["timestamp"]), dict(checkpoint["drain_state"])
        except FluxError, ProtocolError, ValueError, KeyError, TypeError:
            return 0.0, {}

    def _recall(self, past: list[Event], since: float, state: dict[str, Any]) -> None:
        """Drain the ranks that were drained before a restart, according to the checkpoint and later events."""
        with contextlib.suppress(ProtocolError, ValueError, KeyError, TypeError):
            for ranks, entry in state.items():
                drained = self._ranks_now(ranks, entry.get("nodelist"))
                self.drains.drain(drained, float(entry["timestamp"]), entry["reason"] or None, 0)
        for event in past:
            context = event.get("context", {})
            if event["timestamp"] < since or event["name"] not in ("drain", "undrain"):
                continue
            try:
                of_event = self._ranks_now(context["idset"], context.get("nodelist"))
            except (ProtocolError, KeyError, TypeError, AttributeError) as error:
                self._report_error(f"{event['name']}: {error!r}")
                continue
            if event["name"] == "drain":
                overwrite = context.get("overwrite", 1)
                self.drains.drain(of_event, event["timestamp"], context.get("reason"), overwrite)
            else:
                self.drains.undrain(of_event)

    def _ranks_now(self, ranks: str, nodelist: str | None) -> set[int]:
        """Map ranks of an earlier run to the present ones, by host, because the rank of a host may have changed."""
        then = list(decode_idset(ranks))
        hosts = decode_hostlist(nodelist) if nodelist else [self._host(rank) for rank in then]
        found = set()
        moved = []
        for rank, host in zip(then, hosts, strict=False):
            if self._host(rank) == host:
                found.add(rank)
            else:
                moved.append(host)
        if moved:
            # If a host has several ranks, use the first one.
            rank_of = {self._host(rank): rank for rank in reversed(range(self._size))}
            found.update(rank_of[host] for host in moved if host in rank_of)
        return found

    def destroy(self) -> None:
        """Save the drained ranks, and stop watching which brokers are online, because the instance is ending."""
        self._groups.unwatch(self._online_changed)
        self._groups.unwatch(self._torpid_changed)
        self.save()

    def save(self) -> None:
        """Save the drained ranks for a restart."""
        if self._is_recovery or self._has_only_log:
            return
        state = {
            ranks: {**entry, "nodelist": self._hosts(decode_idset(ranks))}
            for ranks, entry in self.drains.encode().items()
        }
        self._kvs.put_json(_CHECKPOINT, {"timestamp": self._clock.time(), "drain_state": state})

    def configure(self, config: dict[str, Any]) -> None:
        """Apply a new configuration. As in flux-core, only ``journal-max`` takes effect immediately."""
        self._queues = config.get("queues")
        self.journal.set_limit(config.get("resource", {}).get("journal-max", JOURNAL_MAX))

    # -- online and offline brokers

    def _online_changed(self, members: str) -> None:
        self._members = set(decode_idset(members))
        self._update_online()

    def override_online(self, ranks: set[int] | None) -> None:
        """Treat exactly these brokers as online. With None, follow the real ones again."""
        self._override = ranks
        self._update_online()

    def _update_online(self) -> None:
        brokers = self._members if self._override is None else self._override
        now = (brokers | self._forced()) - self._powered_off
        if not self.online and 0 in now:
            # As in flux-core, first report that only rank 0 is online, even if other ranks are online already.
            self._compare(self.online, {0}, "online", "offline")
        self._compare(self.online, now, "online", "offline")

    def _torpid_changed(self, members: str) -> None:
        self._compare(self.torpid, set(decode_idset(members)), "torpid", "lively")

    def _forced(self) -> set[int]:
        if not self._force_up:
            return set()
        return set(self.resources) or set(range(self._size))

    def _compare(self, known: set[int], now: set[int], joined: str, left: str) -> None:
        gone, new = known - now, now - known
        known.clear()
        known.update(now)
        if joined == "online":
            # A fake node can boot again, but it never rejoins a nested instance.
            may_return = set() if self._attributes.condensed_size else self._powered_off
            self.lost = (self.lost | gone) - new - may_return
        for name, ranks in ((joined, new), (left, gone)):
            if ranks:
                self.journal.post(name, {"idset": encode_idset(ranks)}, commit=False)
        if gone or new:
            self._changed()

    def force_down(self, ranks: set[int]) -> None:
        """Mark these ranks as offline until their brokers join again."""
        self._compare(self.online, self.online - ranks, "online", "offline")

    def power(self, ranks: set[int], *, on: bool) -> None:
        """Switch fake nodes on or off. Raises FluxError: ENOENT without fake nodes, EINVAL for an unknown rank."""
        if not self._config.fake and not self._attributes.condensed_size:
            raise FluxError(errno.ENOENT, "the instance has no fake nodes")
        if (rank := min(ranks - self.resources.nodes.keys(), default=None)) is not None:
            raise FluxError(errno.EINVAL, f"invalid rank {rank}: the fake nodes have ranks {self.resources.ranks}")
        if on:
            self._powered_off -= ranks
        else:
            self._powered_off |= ranks
        self._compare(self.online, (self.online | ranks) - self._powered_off, "online", "offline")

    def _changed(self) -> None:
        if self._watching:
            for callback in self.on_change:
                callback()

    @property
    def size(self) -> int:
        """The number of ranks, including fake nodes, which have no brokers."""
        return max(self._size, len(self.resources))

    @property
    def offline(self) -> set[int]:
        """The ranks whose brokers are not online."""
        return set(range(self.size)) - self.online

    def usable(self) -> ResourceSet:
        """The resources without excluded and lost ranks. Configured ranks never count as lost, as they may return."""
        gone = self.excluded if self.method == "configuration" else self.excluded | self.lost
        return self.resources.without(gone)

    def down(self) -> set[int]:
        """The ranks on which no job may start at the moment."""
        return self.offline | self.torpid | self.drains.ranks()

    # -- draining

    def targets(self, text: str) -> set[int]:
        """The ranks that an idset or hostlist describes. Raises FluxError EINVAL, in flux-core's words."""
        return decode_targets(text, self.resources, self._size)

    def _host(self, rank: int) -> str:
        node = self.resources.nodes.get(rank)
        return node.hostname if node is not None and node.hostname else self._attributes.host_of(rank)

    def _hosts(self, ranks: list[int]) -> str:
        return encode_hostlist(map(self._host, ranks))

    def drain(self, targets: str, reason: str | None, mode: str | None) -> None:
        """Drain ranks. Raises FluxError if targets or mode are invalid, or a rank is already drained."""
        ranks = self.targets(targets)
        if mode not in MODES:
            raise FluxError(errno.EINVAL, "Invalid mode specified")
        if mode is None:
            self.drains.check_drain(ranks, self.excluded)
        self._drain(ranks, reason, MODES[mode])

    def _drain(self, ranks: set[int], reason: str | None, overwrite: int | None) -> None:
        timestamp = self._clock.time()
        self.drains.drain(ranks, timestamp, reason, overwrite or 0)
        self._announce("drain", ranks, reason, overwrite, timestamp)

    def undrain(self, targets: str, reason: str | None, mode: str | None) -> None:
        """Undrain ranks. Raises FluxError, as ``drain`` does."""
        ranks = self.targets(targets)
        if mode not in MODES:
            raise FluxError(errno.EINVAL, f"invalid undrain mode '{mode}' specified")
        if mode is None:
            self.drains.check_undrain(ranks)
        self.drains.undrain(ranks)
        self._announce("undrain", ranks, reason, MODES[mode], self._clock.time())

    def _announce(self, name: str, ranks: set[int], reason: str | None, overwrite: int | None, when: float) -> None:
        """Log and post a drain or undrain. ``overwrite`` is None if no client has requested the change."""
        context: dict[str, Any] = {"idset": encode_idset(ranks), "nodelist": self._hosts(sorted(ranks))}
        if reason is not None:
            context["reason"] = reason
        if overwrite is not None:
            context["overwrite"] = overwrite
        where = f"idset={context['idset']} nodelist={context['nodelist']}"
        self._log.write(LOG_INFO, f"{name} {where} overwrite={overwrite or 0} reason={reason or ''}", "resource")
        self.journal.post(name, context, timestamp=when)
        self._changed()

    def set_expiration(self, expiration: float) -> None:
        """Change the end time of the instance's resources, because the enclosing instance requests it."""
        self.resources.expiration = self._stored.expiration = expiration
        self._kvs.put_json(KEY, self._stored.encode())
        self.journal.post("resource-update", {"expiration": expiration})
        self._changed()
        self.expires(expiration)


def _as_bound(node: Node) -> Node:
    """A job's part of a node, as a process sees it that is bound to those cores."""
    return node._replace(cores=(1 << node.cores.bit_count()) - 1)
