"""The settings of the tree of brokers, from the ``tbon.*`` attributes, the table ``[tbon]``, and defaults."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.topology import Topology, custom_parents
from pytest_flux.embedded.broker.overlay.parent_link import IPC
from pytest_flux.protocol.duration import format_duration, parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.json_value import kind_of

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.boot.boot import Boot

_TIMES = {"connect_timeout": "30s", "tcp_user_timeout": "20s", "torpid_min": "5s", "torpid_max": "30s"}
_NUMBERS = ("zmqdebug", "zmq_io_threads", "child_rcvhwm", "prefertcp")


def configure(attributes: Attributes, config: dict[str, Any]) -> None:
    """Set the ``tbon.*`` attributes that have no value yet. FluxError EINVAL for an invalid value."""
    table = _table(config)
    topology = table.get("topo", "custom" if "bootstrap" in config else "kary:32")
    if "tbon.fanout" in attributes:
        topology = f"kary:{attributes.get('tbon.fanout')}"
    attributes.setdefault("tbon.topo", topology)
    attributes.setdefault("tbon.interface-hint", str(table.get("interface-hint", "default-route")))
    for name in _NUMBERS:
        if name in table:
            attributes.setdefault(f"tbon.{name}", str(int(table[name])))
    for name, default in _TIMES.items():
        attribute = f"tbon.{name}"
        if attribute in attributes:
            word = "error" if name.startswith("torpid") else "Error"
            value = _duration(attributes.get(attribute), f"{word} parsing {attribute} attribute")
        else:
            value = _duration(table.get(name, default), f"Config file error parsing {attribute}")
        attributes.set(attribute, format_duration(value))
    check_torpid(attributes, {})


def check_torpid(attributes: Attributes, config: dict[str, Any]) -> dict[str, str]:
    """Check the limits for torpid brokers in a new configuration, and return them as attributes.

    Raises FluxError EINVAL for invalid limits.
    """
    table, changes = _table(config), {}
    for name in ("torpid_min", "torpid_max"):
        if name in table:
            value = _duration(table[name], f"Config file error parsing tbon.{name}")
            changes[f"tbon.{name}"] = format_duration(value)
    low, high = (
        parse_duration(changes.get(name) or attributes.get(name) or "0")
        for name in ("tbon.torpid_min", "tbon.torpid_max")
    )
    if low == 0:
        raise FluxError(errno.EINVAL, "tbon.torpid_min must be nonzero")
    if high and not low < high:
        raise FluxError(errno.EINVAL, "tbon.torpid_min must be less than torpid_max")
    return changes


def topology(attributes: Attributes, boot: Boot) -> Topology:
    """The tree of this instance. ValueError, in Flux's words, for an unknown topology."""
    uri = attributes.get("tbon.topo") or ""
    try:
        return Topology(uri, boot.size, custom_parents(boot.hosts) if boot.hosts else None)
    except ValueError as error:
        raise ValueError(f"error creating '{uri}' topology: {error}") from None


def describe(attributes: Attributes, tree: Topology, rank: int) -> None:
    """Set the attributes that follow from the tree. A condensed instance shows the tree of all its nodes."""
    if attributes.condensed_size:
        tree = Topology(attributes.get("tbon.topo") or "", attributes.condensed_size, None)
    attributes.set("tbon.descendants", str(tree.descendant_count(rank)))
    attributes.set("tbon.level", str(tree.level(rank)))
    attributes.set("tbon.maxlevel", str(tree.maxlevel))
    attributes.setdefault("broker.critical-ranks", encode_idset(tree.internal_ranks()))


def endpoint(boot: Boot, rank: int, rundir: str) -> str:
    """The URI on which a rank listens for children: configured, or in the rundir. FluxError if it is not ipc."""
    uri = boot.hosts[rank].get("bind") if boot.hosts else None
    if uri is None:
        return f"{IPC}{rundir}/tbon-{rank}"
    if not uri.startswith(IPC):
        text = f"cannot bind {uri}: embedded brokers talk over {IPC} only; install flux-core for several hosts"
        raise FluxError(errno.EPROTONOSUPPORT, text)
    return uri


def _table(config: dict[str, Any]) -> dict[str, Any]:
    table = config.get("tbon", {})
    if not isinstance(table, dict):
        raise FluxError(errno.EINVAL, "Config file error [tbon]: Expected object")
    for names, kind, expected in ((("topo", *_TIMES), str, "string"), (_NUMBERS, int, "integer")):
        for name in names:
            if name in table and not isinstance(table[name], kind):
                text = f"Config file error [tbon]: Expected {expected}, got {kind_of(table[name])}"
                raise FluxError(errno.EINVAL, text)
    return table


def _duration(text: str | None, error_message: str) -> float:
    try:
        return parse_duration(text or "")
    except ProtocolError:
        raise FluxError(errno.EINVAL, error_message) from None
