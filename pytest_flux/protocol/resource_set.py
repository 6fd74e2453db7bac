"""Resource sets, R version 1 (RFC 20, "R Format"): which cores and gpus of which ranks.

Cores and gpus are bit masks, one integer per rank, which makes sets of thousands of ranks cheap to compare and
combine. A set never changes: operations return new ones. R may come from untrusted sources: a file, a configuration,
an enclosing instance.
"""

from __future__ import annotations

from collections import namedtuple
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import HostRange, decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_idset, decode_ranges, encode_idset
from pytest_flux.protocol.json_value import unpack
from pytest_flux.protocol.limits import (
    MAX_CORES,
    MAX_IDS,
    MAX_NODES,
    MAX_RESOURCE_BITS,
    Budget,
    check_limit,
    limit_note,
)
from pytest_flux.protocol.release import Release

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

_UNFIT = frozenset("!&'\"^`|()")
"""Characters that a property's name may not contain (RFC 20, "R Format", properties)."""

_SINGLE_NODES: dict[str, dict[int, Node]] = {}
_MAX_SINGLE_NODES, _MAX_KEY = 256, 200
_FEW_PROPERTIES = 16
"""With more properties, a set indexes them by rank: a site may have one for each rack, or even for each node."""


class Node(namedtuple("Node", "hostname cores gpus")):
    """The resources of one rank: bit masks of cores and gpus, and the host name, empty if R has no node list."""

    __slots__ = ()
    hostname: str
    cores: int
    gpus: int


class Group(namedtuple("Group", "cores gpus ranks idset")):
    """Ranks with the same resources: bit masks of cores and gpus, the ascending ranks, and the ranks as idset."""

    __slots__ = ()
    cores: int
    gpus: int
    ranks: list[int]
    idset: str


def is_property(name: object) -> bool:
    """Whether a value may be the name of a property (RFC 20)."""
    return isinstance(name, str) and not _UNFIT & set(name)


def mask_of(ids: str, release: Release | None = None) -> int:
    """The bit mask for an idset. Raises ProtocolError if it is malformed, or has ids from MAX_CORES up."""
    mask = 0
    for first, last in decode_ranges(ids, release):
        check_limit("id of a resource", last, MAX_CORES - 1)
        mask |= ((1 << (last - first + 1)) - 1) << first
    return mask


def ids_of(mask: int) -> list[int]:
    """The ids in a bit mask, ascending."""
    # Read the mask as text: repeated shifts would take quadratic time.
    return [number for number, bit in enumerate(f"{mask:b}"[::-1]) if bit == "1"]


@lru_cache(4096)
def text_of(mask: int) -> str:
    """The idset for a bit mask."""
    return encode_idset(ids_of(mask))


def children_text(cores: int, gpus: int) -> str:
    """The resources of a node as flux-core shows them: ``core[0-3],gpu0``."""
    masks = (("core", cores), ("gpu", gpus))
    return ",".join(f"{kind}{_bracketed(text_of(mask))}" for kind, mask in masks if mask)


def lowest(mask: int, count: int) -> int:
    """The mask of the ``count`` lowest ids in a mask, or of all if it has fewer."""
    if mask.bit_count() <= count:
        return mask
    low, high = 0, mask.bit_length()
    while low < high:
        middle = (low + high) // 2
        if (mask & ((1 << middle) - 1)).bit_count() < count:
            low = middle + 1
        else:
            high = middle
    return mask & ((1 << low) - 1)


class ResourceSet:
    """Resources by rank. ``starttime`` and ``expiration`` are seconds since the epoch, 0 if not set."""

    __slots__ = (
        *("_by_rank", "_groups", "_ncores", "_nodelist"),
        *("expiration", "nodes", "nslots", "properties", "scheduling", "starttime"),
    )

    def __init__(
        self,
        nodes: Mapping[int, Node] | None = None,
        properties: Mapping[str, frozenset[int]] | None = None,
        *,
        starttime: float = 0.0,
        expiration: float = 0.0,
        nslots: int = 0,
        scheduling: object = None,
    ) -> None:
        given = nodes or {}
        self.nodes: dict[int, Node] = {rank: given[rank] for rank in sorted(given)}
        self.properties = {
            name: kept for name, ranks in (properties or {}).items() if (kept := _among(ranks, self.nodes))
        }
        self.starttime = starttime
        self.expiration = expiration
        self.nslots = nslots
        self.scheduling = scheduling
        self._groups: list[Group] | None = None
        self._by_rank: dict[int, list[str]] | None = None
        self._ncores = -1
        self._nodelist: str | None = None

    @classmethod
    def of_cores(cls, count: int) -> ResourceSet:
        """A set of which only the number of cores is known."""
        made = cls()
        made._ncores = count
        return made

    # -- contents

    def __len__(self) -> int:
        """The number of ranks."""
        return len(self.nodes)

    def __iter__(self) -> Iterator[int]:
        return iter(self.nodes)

    def __contains__(self, rank: object) -> bool:
        return rank in self.nodes

    def __eq__(self, other: object) -> bool:
        """Whether resources and properties are the same. Times and slots are not compared."""
        if not isinstance(other, ResourceSet):
            return NotImplemented
        return self.nodes == other.nodes and self.properties == other.properties

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<ResourceSet {self.summary()[:200]}>"

    def count(self, kind: str) -> int:
        """The number of resources of kind "core", "gpu" or "node"; 0 for other kinds."""
        if kind == "core":
            # Cache the number: in every pass, the scheduler asks for it for each running job.
            if self._ncores < 0:
                self._ncores = sum(group.cores.bit_count() * len(group.ranks) for group in self.groups)
            return self._ncores
        if kind == "gpu":
            return sum(node.gpus.bit_count() for node in self.nodes.values())
        return len(self.nodes) if kind == "node" else 0

    @property
    def ranks(self) -> str:
        """The ranks, as idset."""
        return encode_idset(self.nodes)

    @property
    def hosts(self) -> list[str]:
        """The host name of each rank, in the order of ranks. Empty if R does not name hosts."""
        return [node.hostname for node in self.nodes.values() if node.hostname]

    @property
    def nodelist(self) -> str:
        """The host names as hostlist (RFC 29)."""
        if self._nodelist is None:
            self._nodelist = encode_hostlist(self.hosts)
        return self._nodelist

    def properties_of(self, rank: int) -> frozenset[str]:
        """The properties of a rank."""
        if len(self.properties) <= _FEW_PROPERTIES:
            return frozenset(name for name, ranks in self.properties.items() if rank in ranks)
        if self._by_rank is None:
            self._by_rank = {}
            for name, ranks in self.properties.items():
                for member in ranks:
                    self._by_rank.setdefault(member, []).append(name)
        return frozenset(self._by_rank.get(rank, ()))

    @property
    def groups(self) -> list[Group]:
        """Ranks grouped by their resources, in the order of each group's first rank. Do not change the result."""
        if self._groups is None:
            groups: dict[tuple[int, int], list[int]] = {}
            for rank, (_, cores, gpus) in self.nodes.items():
                groups.setdefault((cores, gpus), []).append(rank)
            self._groups = [Group(*key, ranks, encode_idset(ranks)) for key, ranks in groups.items()]
        return self._groups

    def summary(self) -> str:
        """The text that ``resource_summary`` annotations and ``flux resource`` show: ``rank[0-1]/core[0-3],gpu0``."""
        return " ".join(
            f"rank{_bracketed(group.idset)}/{children_text(group.cores, group.gpus)}" for group in self.groups
        )

    # -- operations

    def select(self, ranks: Iterable[int]) -> ResourceSet:
        """The resources of these ranks."""
        return self._with({rank: self.nodes[rank] for rank in ranks if rank in self.nodes})

    def renumbered(self, ranks: dict[int, int] | None = None) -> ResourceSet:
        """The resources without their times, and with the new ``ranks`` by old rank; by default, counted from 0."""
        new = ranks or {rank: position for position, rank in enumerate(self)}
        properties = {name: frozenset(new[rank] for rank in having) for name, having in self.properties.items()}
        nodes = {new[rank]: node for rank, node in self.nodes.items()}
        return ResourceSet(nodes, properties, scheduling=self.scheduling)

    def without(self, ranks: Iterable[int]) -> ResourceSet:
        """The resources of all ranks except these."""
        gone = frozenset(ranks)
        if gone.isdisjoint(self.nodes):
            # Fast path: no rank has to be removed, so the copy can keep all cached values.
            same = self.replace(starttime=self.starttime, expiration=self.expiration)
            same.nslots = 0
            return same
        return self._with({rank: node for rank, node in self.nodes.items() if rank not in gone})

    def filter(self, wanted: Callable[[int, Node], bool]) -> ResourceSet:
        """The resources of the ranks for which ``wanted`` is true."""
        return self._with({rank: node for rank, node in self.nodes.items() if wanted(rank, node)})

    def union(self, other: ResourceSet) -> ResourceSet:
        """Everything that is in either set."""
        nodes = dict(self.nodes)
        for rank, node in other.nodes.items():
            mine = nodes.get(rank)
            nodes[rank] = Node(mine.hostname, mine.cores | node.cores, mine.gpus | node.gpus) if mine else node
        properties = dict(self.properties)
        for name, ranks in other.properties.items():
            properties[name] = properties.get(name, frozenset()) | ranks
        return self._with(nodes, properties)

    def subtract(self, other: ResourceSet) -> ResourceSet:
        """Everything that is not in ``other``. A rank with nothing left is not in the result."""
        nodes = {}
        for rank, node in self.nodes.items():
            theirs = other.nodes.get(rank)
            left = Node(node.hostname, node.cores & ~theirs.cores, node.gpus & ~theirs.gpus) if theirs else node
            if left.cores or left.gpus or theirs is None:
                nodes[rank] = left
        return self._with(nodes)

    def intersect(self, other: ResourceSet) -> ResourceSet:
        """Everything that is in both sets."""
        nodes = {}
        for rank, node in self.nodes.items():
            if (theirs := other.nodes.get(rank)) is not None:
                common = Node(node.hostname, node.cores & theirs.cores, node.gpus & theirs.gpus)
                if common.cores or common.gpus:
                    nodes[rank] = common
        return self._with(nodes)

    def replace(self, *, starttime: float, expiration: float) -> ResourceSet:
        """The same resources with another start time and expiration."""
        changed = ResourceSet()
        # Resource sets are immutable, so the copy can share all parts.
        changed.nodes, changed.properties, changed.scheduling = self.nodes, self.properties, self.scheduling
        changed._groups, changed._ncores, changed._nodelist = self._groups, self._ncores, self._nodelist
        changed.nslots, changed.starttime, changed.expiration = self.nslots, starttime, expiration
        return changed

    def _with(self, nodes: Mapping[int, Node], properties: Mapping[str, frozenset[int]] | None = None) -> ResourceSet:
        return ResourceSet(
            nodes,
            self.properties if properties is None else properties,
            starttime=self.starttime,
            expiration=self.expiration,
            scheduling=self.scheduling,
        )

    # -- JSON

    def encode(self) -> dict[str, Any]:
        """R as JSON object, with its members in the order in which sched-simple writes them."""
        lite = []
        for group in self.groups:
            children = {"core": text_of(group.cores)}
            if group.gpus:
                children["gpu"] = text_of(group.gpus)
            lite.append({"rank": group.idset, "children": children})
        execution: dict[str, Any] = {"R_lite": lite, "starttime": self.starttime, "expiration": self.expiration}
        if self.nslots > 0:
            execution["nslots"] = self.nslots
        if all(node.hostname for node in self.nodes.values()):
            execution["nodelist"] = [self.nodelist]
        if self.properties:
            execution["properties"] = {name: encode_idset(ranks) for name, ranks in sorted(self.properties.items())}
        value: dict[str, Any] = {"version": 1, "execution": execution}
        if self.scheduling is not None:
            value["scheduling"] = self.scheduling
        return value

    def encode_for_job(self) -> dict[str, Any]:
        """The R of a job, without properties that begin with ``+``: these apply to this instance only (RFC 20)."""
        value = self.encode()
        execution = value["execution"]
        kept = {name: ranks for name, ranks in execution.pop("properties", {}).items() if not name.startswith("+")}
        if kept:
            execution["properties"] = kept
        return value

    @classmethod
    def decode(cls, value: object, release: Release | None = None) -> ResourceSet:
        """The set that an R (a parsed JSON object) describes. Raises ProtocolError that names the faulty member.

        ``release`` selects the dialect of idsets.
        """
        top = _object(value, "R")
        version = top.get("version")
        if not isinstance(version, int) or isinstance(version, bool):
            raise ProtocolError("R has no version")
        if version != 1:
            raise ProtocolError(f"invalid version={version}")
        execution = _object(top.get("execution"), "execution")
        nodes = _nodes(execution, release)
        nslots = execution.get("nslots", 0)
        if not isinstance(nslots, int) or isinstance(nslots, bool):
            raise ProtocolError("execution.nslots is not a number")
        return cls(
            nodes,
            _properties(execution.get("properties", {}), nodes, release),
            starttime=_time(execution, "starttime"),
            expiration=_time(execution, "expiration"),
            nslots=max(nslots, 0),
            scheduling=top.get("scheduling"),
        )


_CONFIG_KINDS: dict[str, type] = {"hosts": str, "cores": str, "gpus": str, "properties": object}


def resources_from_config(entries: object, release: Release | None = None) -> ResourceSet:
    """The set that ``[[resource.config]]`` describes: flux-config-resource(5). Raises ProtocolError in Flux's words.

    Hosts get ranks in the order in which they first appear. ``release`` selects the dialect of idsets.
    """
    ranks: dict[str, int] = {}
    nodes: dict[int, Node] = {}
    properties: dict[str, set[int]] = {}
    for index, (host_ranges, cores, gpus, names) in enumerate(_read_entries(entries, release)):
        hosts = expand(host_ranges)
        of_entry = [ranks.setdefault(host, len(ranks)) for host in hosts]
        check_limit(f"config[{index}]: hosts in resource.config", len(ranks), MAX_NODES)
        for rank, host in zip(of_entry, hosts, strict=True):
            before = nodes.get(rank)
            nodes[rank] = Node(host, before.cores | cores, before.gpus | gpus) if before else Node(host, cores, gpus)
        for name in names:
            properties.setdefault(name, set()).update(of_entry)
    if not nodes:
        raise ProtocolError("no hosts configured")
    if empty := [node.hostname for node in nodes.values() if not node.cores and not node.gpus]:
        raise ProtocolError(f"resource.config: {','.join(empty)[:200]} assigned no resources")
    return ResourceSet(nodes, {name: frozenset(of_name) for name, of_name in properties.items()})


def find_host_with_repeats(entries: object) -> str | None:
    """The first host to which ``[[resource.config]]`` assigns a core or gpu twice, which flux-core rejects.

    Raises ProtocolError for malformed entries.
    """
    assigned: dict[str, tuple[int, int]] = {}
    for host_ranges, cores, gpus, _ in _read_entries(entries):
        for host in expand(host_ranges):
            earlier_cores, earlier_gpus = assigned.get(host, (0, 0))
            if cores & earlier_cores or gpus & earlier_gpus:
                return host
            assigned[host] = cores | earlier_cores, gpus | earlier_gpus
    return None


def _read_entries(
    entries: object, release: Release | None = None
) -> list[tuple[list[HostRange], int, int, list[str]]]:
    """Check all entries and their total size, without expanding any. Return hosts, cores, gpus and properties."""
    if not isinstance(entries, list):
        raise ProtocolError("resource config must be an array")
    checked = []
    # An R with the most properties, written as entries, also names each host a few more times.
    named = Budget("hosts in all entries", 2 * MAX_IDS)
    labelled, bits = Budget("hosts times properties", MAX_IDS), Budget("bits of resources", MAX_RESOURCE_BITS)
    for index, entry in enumerate(entries):
        try:
            host_ranges, cores, gpus, names = _read_entry(entry, release)
            count = sum(found.size for found in host_ranges)
            check_limit("hosts", count, MAX_NODES)
            named.spend(count)
            labelled.spend(count * len(names))
            bits.spend(count * (cores.bit_length() + gpus.bit_length()))
        except ProtocolError as error:
            raise ProtocolError(f"config[{index}]: {error}") from None
        checked.append((host_ranges, cores, gpus, names))
    return checked


def _read_entry(
    entry: Any,  # noqa: ANN401 - JSON
    release: Release | None,
) -> tuple[list[HostRange], int, int, list[str]]:
    unpack(entry, _CONFIG_KINDS, required=("hosts",))
    try:
        host_ranges = decode_host_ranges(entry["hosts"])
    except ProtocolError as error:
        raise ProtocolError(f"invalid hostlist '{entry['hosts'][:80]}'{limit_note(error)}") from None
    if not host_ranges:
        raise ProtocolError("empty hostlist specified")
    cores, gpus = _config_ids(entry, "cores", release), _config_ids(entry, "gpus", release)
    names = entry.get("properties", [])
    if not isinstance(names, list):
        raise ProtocolError("properties must be an array")
    for name in names:
        if not is_property(name):
            raise ProtocolError(f'invalid property "{name}"')
    return host_ranges, cores, gpus, names


def _among(ranks: frozenset[int], nodes: Mapping[int, Node]) -> frozenset[int]:
    """The ranks that have a node. This reads the smaller of the two, which for a job is not the site's property."""
    return ranks.intersection(nodes) if len(nodes) <= len(ranks) else frozenset(filter(nodes.__contains__, ranks))


def _bracketed(ids: str) -> str:
    return f"[{ids}]" if "-" in ids or "," in ids else ids


def _object(value: object, name: str) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ProtocolError(f"{name} is not an object")
    return value


def _text(value: object, name: str) -> str:
    if not isinstance(value, str):
        raise ProtocolError(f"{name} is not a string")
    return value


def _time(execution: dict[str, Any], name: str) -> float:
    value = execution.get(name, 0.0)
    if not isinstance(value, (int, float)) or isinstance(value, bool) or not value < float("inf"):
        raise ProtocolError(f"execution.{name} is not a time")
    return max(float(value), 0.0)


def _nodes(execution: dict[str, Any], release: Release | None) -> dict[int, Node]:
    lite, nodelist = execution.get("R_lite"), execution.get("nodelist", [])
    if not isinstance(lite, list):
        raise ProtocolError("execution.R_lite is not an array")
    if not isinstance(nodelist, list):
        raise ProtocolError("execution.nodelist is not an array")
    # Most jobs get one of the same few sets on one node, so remember those.
    key = repr((lite, nodelist, release)) if len(lite) == len(nodelist) == 1 else ""
    if key in _SINGLE_NODES:
        return dict(_SINGLE_NODES[key])
    nodes = _decode_nodes(lite, nodelist, release)
    if 0 < len(key) <= _MAX_KEY and len(nodes) == 1 and len(_SINGLE_NODES) < _MAX_SINGLE_NODES:
        _SINGLE_NODES[key] = dict(nodes)
    return nodes


def _decode_nodes(lite: list[Any], nodelist: list[Any], release: Release | None) -> dict[int, Node]:
    found: dict[int, tuple[int, int]] = {}
    ranks_left, bits = Budget("ranks in R", MAX_NODES), Budget("bits of resources in R", MAX_RESOURCE_BITS)
    for index, entry in enumerate(lite):
        place = f"R_lite[{index}]"
        children = _object(_object(entry, place).get("children"), f"{place}.children")
        for kind, ids in children.items():
            _text(ids, f"{place}.children.{kind[:40]}")
        cores, gpus = mask_of(children.get("core", ""), release), mask_of(children.get("gpu", ""), release)
        ranks = decode_idset(_text(entry.get("rank"), f"{place}.rank"), limit=MAX_NODES, release=release)
        ranks_left.spend(len(ranks))
        bits.spend(len(ranks) * (cores.bit_length() + gpus.bit_length()))
        for rank in ranks:
            if (before := found.get(rank)) is None:
                found[rank] = (cores, gpus)
            elif before[0] & cores or before[1] & gpus:
                raise ProtocolError(f"{place}: resources of rank {rank} are listed twice")
            else:
                found[rank] = (before[0] | cores, before[1] | gpus)
    hosts = expand(
        [found for entry in nodelist for found in decode_host_ranges(_text(entry, "execution.nodelist"))],
        limit=MAX_NODES,
    )
    if hosts and len(hosts) != len(found):
        raise ProtocolError(f"number of nodes in nodelist ({len(hosts)}) is not that of ranks ({len(found)})")
    return {rank: Node(hosts[position] if hosts else "", *found[rank]) for position, rank in enumerate(sorted(found))}


def _properties(value: object, nodes: dict[int, Node], release: Release | None) -> dict[str, frozenset[int]]:
    properties = {}
    total = Budget("ranks of properties in R", MAX_IDS)
    for name, ids in _object(value, "execution.properties").items():
        if _UNFIT & set(name) or not name:
            raise ProtocolError(f"invalid character in property '{name[:80]}'")
        ranks = frozenset(decode_idset(_text(ids, f"property {name[:80]}"), limit=MAX_NODES, release=release))
        if unknown := ranks - nodes.keys():
            raise ProtocolError(f"{encode_idset(unknown)} not found in target list", f"property {name[:80]}")
        total.spend(len(ranks))
        properties[name] = ranks
    return properties


def _config_ids(entry: dict[str, Any], name: str, release: Release | None) -> int:
    text = _text(entry.get(name, ""), name)
    try:
        return mask_of(text, release)
    except ProtocolError as error:
        raise ProtocolError(f"invalid idset {name}='{text[:80]}'{limit_note(error)}") from None
