"""Read the tables ``[resource]`` and ``[fake-resources]`` of a configuration (flux-config-resource(5))."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from functools import cache, lru_cache
from itertools import chain
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.core.files import read_regular
from pytest_flux.environment import site_environ
from pytest_flux.environment.python_path import add_bindings
from pytest_flux.environment.site_idset import decode_site_ranges
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.json_value import decode_json, unpack
from pytest_flux.protocol.limits import (
    MAX_CONFIG_FILE,
    MAX_CORES,
    MAX_IDS,
    MAX_NODES,
    MAX_RESOURCE_BITS,
    Budget,
    check_limit,
)
from pytest_flux.protocol.release import Release
from pytest_flux.protocol.resource_set import Node, ResourceSet, is_property, resources_from_config
from pytest_flux.protocol.text import decode_plain_text
from pytest_flux.protocol.verification import Verification
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.sockets import gethostname

_KINDS: dict[str, type] = {
    "path": str,
    "scheduling": str,
    "config": object,
    "verify": object,
    "exclude": str,
    "norestrict": bool,
    "noverify": bool,
    "no-update-watch": bool,
    "rediscover": bool,
    "journal-max": int,
    "history": str,
}
JOURNAL_MAX = 100_000
"""The default for the number of resource events that are kept in memory."""
_HISTORY = "90d"
"""The default for how long resource events are kept in the KVS."""


class ResourceConfig(NamedTuple):
    """The settings for resources. If ``resources`` is None, brokers discover their own resources.

    Events are kept in the KVS for ``history`` seconds. ``verify`` is None if it is not configured. ``method`` is the
    origin of ``resources``, as flux-core names it. With ``fake``, all nodes are up, whether they have brokers or not.
    """

    resources: ResourceSet | None
    exclude: str
    verify: Verification | None
    noverify: bool
    rediscover: bool
    journal_max: int
    history: float
    fake: bool
    method: str


def check_config(config: dict[str, Any]) -> None:
    """Check the table ``[resource]``, as flux-core does whenever the configuration has changed.

    Raises ProtocolError, with flux-core's message, if the table is invalid.
    """
    _checked_resources(config, site_environ.release())


def _checked_resources(config: dict[str, Any], release: Release | None) -> ResourceSet | None:
    """Check the table ``[resource]``, and return the resources that it describes, if any."""
    table = config.get("resource", {})
    try:
        unpack(table, _KINDS)
    except ProtocolError as error:
        raise ProtocolError(f"error parsing [resource] configuration: {error}") from None
    resources = None
    if "config" in table:
        resources = _configured(table, release)
    elif "path" in table:
        load_json(table["path"])
    if "scheduling" in table:
        if "config" not in table and "path" not in table:
            raise ProtocolError("resource.scheduling requires resource.path or [resource.config]")
        load_json(table["scheduling"], "error loading resource.scheduling: ")
    try:
        parse_duration(table.get("history", _HISTORY))
    except ProtocolError:
        raise ProtocolError("invalid history time") from None
    if "verify" in table:
        Verification.decode(table["verify"])
    return resources


def decode_config(config: dict[str, Any], release: Release | None = None) -> ResourceConfig:
    """Check and read the tables ``[resource]`` and ``[fake-resources]``. Raises ProtocolError.

    ``release`` selects the dialect of idsets.
    """
    table = config.get("resource", {})
    configured = _checked_resources(config, release) or _configured(table, release)
    is_fake = "fake-resources" in config
    if is_fake and not isinstance(config["fake-resources"], dict):
        raise ProtocolError("[fake-resources] must be a table")
    # As in flux-core, configured resources win, and [fake-resources] then only keeps their nodes up.
    return ResourceConfig(
        configured or _fake_resources(config.get("fake-resources")),
        table.get("exclude", ""),
        Verification.decode(table["verify"]) if "verify" in table else None,
        table.get("noverify", False) or is_fake,
        table.get("rediscover", False),
        table.get("journal-max", JOURNAL_MAX),
        parse_duration(table.get("history", _HISTORY)),
        is_fake,
        "configuration" if configured else "kvs",
    )


def check_exclude(decoded: ResourceConfig, size: int, *, is_new: bool) -> None:
    """Check that excluded ranks exist in an instance of ``size`` brokers. Raises ProtocolError.

    ``is_new`` says that neither an earlier run nor an enclosing instance determines the resources. If no resources
    are configured either, excluded host names are an error, because the ranks of the hosts are unknown.
    """
    if not decoded.exclude:
        return
    try:
        excluded = decode_site_ranges(decoded.exclude)
    except ProtocolError:
        text = f"error decoding exclude set {decoded.exclude}"
        hosts = expand(decode_host_ranges(decoded.exclude), limit=MAX_NODES)
        if decoded.resources is not None:
            known = set(decoded.resources.hosts)
            if missing := [host for host in hosts if host not in known]:
                raise ProtocolError(f"{text}: invalid hosts: {encode_hostlist(missing)}") from None
        elif is_new:
            raise ProtocolError(f"{text}: R is unavailable for mapping hostnames to ranks") from None
        return
    if excluded and excluded[-1][1] >= max(size, len(decoded.resources or ())):
        raise ProtocolError(f"exclude set {decoded.exclude} is out of range")


def configured_resources(entries: object, release: Release | None = None) -> ResourceSet:
    """The resources that ``[[resource.config]]`` describes. Raises ProtocolError."""
    # Return a copy of the cached set, because callers change its times.
    return _parse_entries(json.dumps(entries), release).replace(starttime=0.0, expiration=0.0)


@lru_cache(maxsize=1)
def _parse_entries(text: str, release: Release | None) -> ResourceSet:
    # A start reads the same entries several times, and they may describe 100,000 nodes.
    return resources_from_config(json.loads(text), release)


def _configured(table: dict[str, Any], release: Release | None) -> ResourceSet | None:
    resources = None
    if "config" in table:
        try:
            resources = configured_resources(table["config"], release)
        except ProtocolError as error:
            raise ProtocolError(f"error parsing [resource.config] array: {error}") from None
    elif "path" in table:
        try:
            resources = load_resources(table["path"], release)
        except ProtocolError as error:
            raise ProtocolError(f"error parsing R: {error}") from None
    if "scheduling" in table and resources is not None:
        resources.scheduling = load_json(table["scheduling"])
    return resources


def load_resources(path: str, release: Release | None = None) -> ResourceSet:
    """Read R from a file. Raises ProtocolError."""
    return ResourceSet.decode(load_json(path), release)


def load_topologies(path: str) -> ResourceSet:
    """The resources of ranks whose topologies are in a directory, as ``RANK.xml``. Raises ProtocolError, OSError."""
    from pytest_flux.protocol.hwloc import Topology

    nodes = {}
    for name in os.listdir(path):
        rank, dot, rest = name.partition(".")
        if rank.isascii() and rank.isdecimal() and dot + rest == ".xml":
            number = int(rank)
            check_limit("ranks of topologies", number, MAX_NODES)
            topology = Topology(_load_text(os.path.join(path, name)))
            nodes[number] = topology.node(topology.hostname() or gethostname())
    if not nodes:
        raise ProtocolError(f"{path}: invalid directory: no XML input files found")
    return ResourceSet(dict(sorted(nodes.items())))


def _load_text(path: str) -> str:
    return decode_plain_text(read_regular(path, MAX_CONFIG_FILE), path)


def load_json(path: str, prefix: str | None = None) -> object:
    """Read a JSON file. Raises ProtocolError, whose text begins with ``prefix``, by default the path."""
    prefix = f"{path}: " if prefix is None else prefix
    try:
        text = _load_text(path)
    except OSError as error:
        raise ProtocolError(f"{prefix}unable to open {path}: {error.strerror} on line -1") from None
    try:
        return decode_json(text, strict=True, bounded=True)
    except (ValueError, RecursionError) as error:
        raise ProtocolError(f"{prefix}{error}") from None


_FAKE_KINDS = frozenset(("nnodes", "cores-per-node", "gpus-per-node", "host-prefix", "properties", "hwloc-xml-path"))


def _fake_resources(table: dict[str, Any] | None) -> ResourceSet | None:
    """Read ``[fake-resources]``, which describes one kind of nodes.

    As our extension, the table may instead contain ``kinds``: a list of tables that describe one kind each.
    Another extension, ``start-queues``, is read by the job manager.
    """
    if table is None:
        return None
    table = dict(table)
    amender = table.pop("amend-r", None)
    table.pop("start-queues", None)
    kinds = table.get("kinds", [table])
    if not isinstance(kinds, list) or not kinds or ("kinds" in table and len(table) > 1):
        raise ProtocolError("[fake-resources] kinds must be a list of tables, with no other keys")
    nodes: dict[int, Node] = {}
    properties: dict[str, list[range]] = {}
    bits = Budget("bits of fake resources", MAX_RESOURCE_BITS)
    labelled = Budget("[fake-resources] nodes times properties", MAX_IDS)
    for kind in kinds:
        ranks, names = _add_fake_nodes(kind, nodes, bits)
        labelled.spend(len(ranks) * len(names))
        for name in names:
            properties.setdefault(name, []).append(ranks)
    if len({node.hostname for node in nodes.values()}) < len(nodes):
        raise ProtocolError("[fake-resources] kinds: two nodes have the same name: give each kind a host-prefix")
    resources = ResourceSet(nodes, {name: frozenset(chain(*ranks)) for name, ranks in properties.items()})
    return resources if amender is None else _amended(resources, amender, table.get("hwloc-xml-path"))


def _amended(resources: ResourceSet, amender: object, xml_path: str | None) -> ResourceSet:
    """Let a Python function of the user change the resources. As in flux-core, it runs in a separate process."""
    import subprocess

    if not isinstance(amender, str):
        raise ProtocolError("[fake-resources] amend-r must be MODULE:FUNCTION, or the path of a file with amend()")
    command = [sys.executable, os.path.join(LIBEXEC, "amend-r"), amender, *([xml_path] if xml_path else [])]
    environ = dict(os.environ)
    add_bindings(environ)
    ended = subprocess.run(
        command, env=environ, input=json.dumps(resources.encode()), capture_output=True, text=True, check=False
    )
    if ended.returncode:
        raise ProtocolError(f"[fake-resources] amend-r: {(ended.stderr.splitlines() or ['it was killed'])[-1]}")
    return ResourceSet.decode(json.loads(ended.stdout))


def _add_fake_nodes(kind: object, nodes: dict[int, Node], bits: Budget) -> tuple[range, list[str]]:
    """Add nodes of one kind. Return their ranks, and the names of their properties."""
    if not isinstance(kind, dict) or "nnodes" not in kind:
        raise ProtocolError("[fake-resources] table requires the 'nnodes' key")
    unknown = sorted(kind.keys() - _FAKE_KINDS)
    if unknown:
        known = ", ".join(sorted(_FAKE_KINDS))
        raise ProtocolError(f"[fake-resources] unknown key '{unknown[0]}': valid keys: {known}")
    count, cores, gpus = (
        _count(kind, key, default, least, most)
        for key, default, least, most in (
            ("nnodes", 0, 1, MAX_NODES),
            ("cores-per-node", 64, 1, MAX_CORES),
            ("gpus-per-node", 0, 0, MAX_CORES),
        )
    )
    names = kind.get("properties", [])
    if not isinstance(names, list) or not all(is_property(name) for name in names):
        raise ProtocolError(f"[fake-resources] properties must be a list of names: {names!r}"[:200])
    first = len(nodes)
    check_limit("[fake-resources] nodes", first + count, MAX_NODES)
    prefix = str(kind.get("host-prefix", "fake"))
    try:
        encode_hostlist((f"{prefix}{count - 1}",))
    except ProtocolError as error:
        raise ProtocolError(f"[fake-resources] host-prefix={prefix[:80]!r}: {error}") from None
    model = Node("", (1 << cores) - 1, (1 << gpus) - 1)
    if "hwloc-xml-path" in kind:
        model = _node_of_topology(kind["hwloc-xml-path"])
    bits.spend(count * (model.cores.bit_length() + model.gpus.bit_length()))
    for number in range(count):
        nodes[first + number] = model._replace(hostname=f"{prefix}{number}")
    return range(first, first + count), names


def fake_gpu_vendor(config: Mapping[str, Any], rank: int) -> str | None:
    """The vendor of a fake node's gpus, if the valid ``[fake-resources]`` of ``config`` names its topology."""
    table = config.get("fake-resources") or {}
    for kind in table.get("kinds", [table]):
        rank -= kind.get("nnodes", 0)
        if rank < 0:
            return _gpu_vendor_in(kind["hwloc-xml-path"]) if "hwloc-xml-path" in kind else None
    return None


@cache
def _gpu_vendor_in(path: str) -> str | None:
    """The vendor of the first gpu. Cached, because every job asks."""
    from pytest_flux.protocol.hwloc import Topology

    try:
        return next(iter(Topology(_load_text(path)).gpu_vendors()), None)
    except OSError, ProtocolError:
        # The file has been removed since the start.
        return None


def _node_of_topology(path: object) -> Node:
    from pytest_flux.protocol.hwloc import Topology

    if not isinstance(path, str):
        raise ProtocolError("[fake-resources] hwloc-xml-path must be the path of a file")
    try:
        return Topology(_load_text(path)).node("")
    except OSError as error:
        raise ProtocolError(f"[fake-resources] hwloc-xml-path: {path}: {error.strerror}") from None
    except ProtocolError as error:
        raise ProtocolError(f"[fake-resources] hwloc-xml-path: {path}: {error}") from None


def _count(table: dict[str, Any], key: str, default: int, least: int, most: int) -> int:
    value = table.get(key, default)
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        raise ProtocolError(f"[fake-resources] {key} must be a number from {least} to {most}, got {value!r}"[:200])
    return value
