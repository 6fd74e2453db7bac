"""`flux R`: create, combine and print resource sets (RFC 20)."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from functools import reduce
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, CommandError, Context
from pytest_flux.embedded.text_file import read_input, read_stdin
from pytest_flux.environment import site_environ
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.constraint import Node as ConstraintNode
from pytest_flux.protocol.constraint import compile_constraint
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.hwloc import Topology
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.limits import MAX_NODES, limit_note
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.resource_set import Node, ResourceSet, is_property, mask_of, resources_from_config
from pytest_flux.protocol.verification import STRICT

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

ENCODE_OPTIONS = (
    Option("ranks", "r", "IDSET", usage="The ranks (default: as many as hosts, from 0)"),
    Option("cores", "c", "IDS", usage="Cores of each rank (default: 0)"),
    Option("gpus", "g", "IDS", usage="GPUs per rank (default: none)"),
    Option("hosts", "H", "HOSTS", usage="Hosts of the ranks (default: this host, for each rank)"),
    Option("property", "p", "NAME[:RANKS]", usage="Assign a property to ranks (default: all)"),
    Option("local", "l", usage="Use the cores and GPUs of this machine"),
    Option("xml", "f", "FILE", usage="Read cores and GPUs from an hwloc XML file"),
)
DECODE_OPTIONS = (
    Option("short", "s", usage="Print it in short form"),
    Option("nodelist", "n", usage="Print the list of hosts"),
    Option("ranks", "r", usage="Print the ranks"),
    Option("count", "c", "TYPE", usage="Count resources of a type: node, core or gpu"),
    Option("include", "i", "RANKS", usage="Include only these ranks"),
    Option("exclude", "x", "RANKS", usage="Exclude these ranks"),
    Option("properties", "p", "LIST", usage="Include only ranks with these properties; ^PROPERTY negates"),
)


def encode(options: Options, context: Context) -> int:
    """Print a resource set with the resources in the options."""
    cores, gpus = options.get("cores") or "", options.get("gpus") or ""
    xml, is_local = options.get("xml"), options.has("local")
    if (is_local or xml is not None) and (cores or gpus):
        raise CommandError("do not specify --cores or --gpus with --local or --xml")
    ranks, hosts = _ranks_and_hosts(options)
    if xml is not None:
        _, core_mask, gpu_mask = Topology(read_input(xml)).node("")
    elif is_local:
        from pytest_flux.embedded.broker.resource.discovery import core_count, gpu_count

        core_mask, gpu_mask = (1 << core_count()) - 1, (1 << gpu_count()) - 1
    else:
        core_mask, gpu_mask = (_mask(ids) for ids in (cores if cores or gpus else "0", gpus))
    nodes = {rank: Node(host, core_mask, gpu_mask) for rank, host in zip(ranks, hosts, strict=True)}
    _print(_with_properties(ResourceSet(nodes), options.all("property")))
    return 0


def _mask(ids: str) -> int:
    try:
        return mask_of(ids, site_environ.release())
    except ProtocolError as error:
        raise CommandError(f"invalid idset '{ids[:80]}': {error}") from None


def _ranks_and_hosts(options: Options) -> tuple[list[int], list[str]]:
    text, hostlist = options.get("ranks"), options.get("hosts")
    try:
        hosts = decode_hostlist(hostlist, limit=MAX_NODES) if hostlist is not None else []
    except ProtocolError as error:
        raise CommandError(f"invalid hostlist '{hostlist}'{limit_note(error)}") from None
    if text is None:
        hosts = hosts if hostlist is not None else [socket.gethostname()]
        return list(range(len(hosts))), hosts
    try:
        ranks = decode_site_idset(text, limit=MAX_NODES)
    except ProtocolError as error:
        raise CommandError(f"Failed to decode ranks='{text}' as idset{limit_note(error)}") from None
    if hostlist is None:
        hosts = [socket.gethostname()] * len(ranks)
    if len(hosts) != len(ranks):
        raise CommandError(f"hostname count in '{hostlist}' does not match nranks ({len(ranks)})")
    return ranks, hosts


def _with_properties(resources: ResourceSet, settings: list[str]) -> ResourceSet:
    """Add properties to ranks. As in flux-core, only the last setting of each property counts."""
    properties = dict(resources.properties)
    for setting in settings:
        name, colon, text = setting.partition(":")
        if unfit := [letter for letter in name if not is_property(letter)]:
            raise CommandError(f"failed to assign properties: invalid character '{unfit[0]}' in property \"{name}\"")
        try:
            ranks = frozenset(decode_site_idset(text, limit=MAX_NODES)) if colon else frozenset(resources)
        except ProtocolError as error:
            raise CommandError(f"failed to assign properties: {error}") from None
        unknown = sorted(ranks - resources.nodes.keys())
        if unknown:
            which = f"rank{'s' if len(unknown) > 1 else ''} {encode_idset(unknown)}"
            raise CommandError(f"failed to assign properties: {which} not found in target resource list")
        properties[name] = ranks | resources.properties.get(name, frozenset())
    return ResourceSet(
        resources.nodes,
        properties,
        expiration=resources.expiration,
        starttime=resources.starttime,
        scheduling=resources.scheduling,
    )


def _print(resources: ResourceSet) -> None:
    print(json.dumps(resources.encode()))


# -- subcommands that read sets from stdin


def _read(least: int = 1, command: str = "") -> list[ResourceSet]:
    """Read all sets from stdin: JSON objects, one after another."""
    text = read_stdin()
    decoder = json.JSONDecoder()
    found: list[ResourceSet] = []
    position = 0
    while rest := text[position:].lstrip():
        position = len(text) - len(rest)
        if rest[0] not in "[{":
            raise CommandError(f"Failed to read an R object: '[' or '{{' expected near '{rest[0]}'")
        try:
            value, position = decoder.raw_decode(text, position)
            found.append(ResourceSet.decode(value, site_environ.release()))
        except ProtocolError as error:
            raise CommandError(f"Failed to decode R on stdin: {error}") from None
        except (ValueError, RecursionError) as error:
            # Unlike flux-core, report the error: flux-core silently ignores this object and all that follow.
            raise CommandError(f"Failed to read an R object: {error}") from None
    if not found:
        raise CommandError("Failed to read an R object: '[' or '{' expected near end of file")
    if len(found) < least:
        raise CommandError(f"{command} requires at least {least} resource sets")
    return found


def _union() -> ResourceSet:
    return reduce(ResourceSet.union, _read())


def append(options: Options, context: Context) -> int:
    """Print the union of all sets. Fail if they overlap."""
    first, *others = _read()
    for other in others:
        if len(first.intersect(other)):
            raise CommandError(f"R objects '{first.summary()}' and '{other.summary()}' overlap")
        first = first.union(other)
    _print(first)
    return 0


def _combine(name: str, combine: Callable[[ResourceSet, ResourceSet], ResourceSet]) -> int:
    _print(reduce(combine, _read(2, name)))
    return 0


def difference(options: Options, context: Context) -> int:
    """Print the resources of the first set that are in no other set."""
    return _combine("diff", ResourceSet.subtract)


def intersection(options: Options, context: Context) -> int:
    """Print the resources that are in all sets."""
    return _combine("intersect", ResourceSet.intersect)


def remap(options: Options, context: Context) -> int:
    """Print the union of all sets, with ranks and cores renumbered from 0. GPUs keep their ids, as in flux-core."""
    union = _union()
    resources = union.renumbered()
    nodes = {
        rank: Node(node.hostname, (1 << node.cores.bit_count()) - 1, node.gpus)
        for rank, node in resources.nodes.items()
    }
    remapped = ResourceSet(nodes, resources.properties, scheduling=resources.scheduling)
    _print(remapped.replace(starttime=union.starttime, expiration=union.expiration))
    return 0


def rerank(options: Options, context: Context) -> int:
    """Print the union of all sets, with ranks numbered in the order of the given hosts."""
    resources = _union()
    if len(options.arguments) != 1:
        raise CommandError("Must provide a hostlist for re-ranking")
    try:
        hosts = decode_hostlist(options.arguments[0], limit=MAX_NODES)
    except ProtocolError as error:
        raise CommandError(f"rlist_rerank: {error}") from None
    if len(hosts) != len(resources):
        few = "few" if len(hosts) < len(resources) else "many"
        raise CommandError(f"Too {few} hosts specified (expected {len(resources)})")
    if sorted(hosts) != sorted(resources.hosts):
        raise CommandError("failed to find one or more provided hosts in R")
    # Ranks that share a host keep their order.
    old = sorted(resources, key=lambda rank: resources.nodes[rank].hostname)
    new = sorted(range(len(hosts)), key=lambda rank: hosts[rank])
    reranked = resources.renumbered(dict(zip(old, new, strict=True)))
    _print(reranked.replace(starttime=resources.starttime, expiration=resources.expiration))
    return 0


def decode(options: Options, context: Context) -> int:
    """Print the union of all sets, as JSON or in the form that the options select."""
    resources = _union()
    if (names := options.get("properties")) is not None:
        try:
            matches = compile_constraint({"properties": [name for name in names.split(",") if name]})
        except ProtocolError as error:
            raise CommandError(f"Invalid property constraint: {error}") from None
        source = resources
        resources = source.filter(
            lambda rank, node: matches(ConstraintNode(rank, node.hostname, source.properties_of(rank)))
        )
    if (text := options.get("include")) is not None:
        resources = resources.select(_ranks(text, f"Invalid ranks option: '{text}': Invalid argument"))
    if (text := options.get("exclude")) is not None:
        resources = resources.without(_ranks(text, f"Invalid idset in --exclude option: {text}"))
    lines = []
    if options.has("short"):
        lines.append(resources.summary())
    if options.has("nodelist"):
        lines.append(resources.nodelist)
    if options.has("ranks"):
        lines.append(resources.ranks)
    if (kind := options.get("count")) is not None:
        lines.append(str(resources.count(kind)))
    if lines:
        print("\n".join(lines))
    else:
        _print(resources)
    return 0


def _ranks(text: str, error_message: str) -> list[int]:
    try:
        return decode_site_idset(text, limit=MAX_NODES)
    except ProtocolError as error:
        raise CommandError(error_message + limit_note(error)) from None


def verify(options: Options, context: Context) -> int:
    """Compare the expected resources of a node with the actual ones. The exit code is 1 if some are missing."""
    sets = _read()
    if len(sets) != 2:
        raise CommandError("verify requires exactly 2 R objects on stdin")
    expected, actual = sets
    if len(actual) != 1:
        raise CommandError("Verification supported on single rank only")
    ((rank, node),) = actual.nodes.items()
    if rank not in expected:
        raise CommandError(f"rank {rank} not found in expected ranks")
    if missing := STRICT.missing(rank, expected.nodes[rank], node):
        raise CommandError(missing)
    if extra := STRICT.extra(rank, expected.nodes[rank], node):
        context.log(extra)
    return 0


def set_property(options: Options, context: Context) -> int:
    """Add properties to ranks in the union of all sets, and print the result."""
    _print(_with_properties(_union(), options.arguments))
    return 0


def parse_config(options: Options, context: Context) -> int:
    """Print the resource set that a configuration describes."""
    from pytest_flux.embedded.broker.core.config import ConfigError, load_config
    from pytest_flux.embedded.broker.resource.config import load_json, load_resources

    if len(options.arguments) != 1:
        raise context.command.usage_error()
    try:
        table = load_config(options.arguments[0]).get("resource")
    except ConfigError as error:
        raise CommandError(f"flux_conf_parse: {error}") from None
    if not isinstance(table, dict) or not ("config" in table or "path" in table):
        raise CommandError("Config file error: resource.config or resource.path must be defined")
    try:
        resources = (
            resources_from_config(table["config"], site_environ.release())
            if "config" in table
            else load_resources(str(table["path"]), site_environ.release())
        )
        if "scheduling" in table:
            resources.scheduling = load_json(table["scheduling"])
    except ProtocolError as error:
        raise CommandError(f"Config file error: {error}") from None
    _print(resources)
    return 0


COMMANDS = (
    Command(
        "flux R",
        summary="Create, combine and print resource sets",
        subcommands=(
            Command("flux-R encode", encode, summary="Create a resource set from options", options=ENCODE_OPTIONS),
            Command("flux-R append", append, usage="", summary="Merge all sets on stdin"),
            Command("flux-R diff", difference, usage="", summary="Subtract the later sets on stdin from the first"),
            Command(
                "flux-R intersect", intersection, usage="", summary="Print the intersection of all sets on stdin"
            ),
            Command("flux-R remap", remap, usage="", summary="Number the ranks of all sets on stdin from 0"),
            Command("flux-R rerank", rerank, usage="HOSTLIST", summary="Number ranks by the order of hosts"),
            Command("flux-R decode", decode, summary="Print or summarize the sets on stdin", options=DECODE_OPTIONS),
            Command("flux-R verify", verify, usage="", summary="Compare two sets on stdin"),
            Command(
                "flux-R set-property",
                set_property,
                usage="PROPERTY:RANKS [PROPERTY:RANKS]...",
                summary="Assign properties to ranks of the sets on stdin",
            ),
            Command("flux-R parse-config", parse_config, usage="PATH", summary="Print the set of a configuration"),
        ),
    ),
)
