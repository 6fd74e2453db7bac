"""The ``[bootstrap]`` table of a configuration, which lists the brokers of an instance.

Rules and error texts are flux-core's (flux-config-bootstrap(5)).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.core.config import Config, ConfigError
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_hostlist
from pytest_flux.protocol.json_value import unpack
from pytest_flux.protocol.limits import limit_note

# The longest URI in the [bootstrap] table, and the longest path of a socket in it.
_MAX_URI = 2048
_MAX_SOCKET_PATH = 108

_UNFIT_FOR_DOMAIN = re.compile(r"[^0-9A-Za-z-]")


class Bootstrap(NamedTuple):
    """The ``[bootstrap]`` table, for one of its hosts.

    ``hosts`` is in the order of ranks. Each entry has its ``host``, and optionally the URIs ``bind`` and ``connect``,
    and ``parent``, the name of another host.
    """

    rank: int
    hosts: tuple[dict[str, str], ...]

    @property
    def size(self) -> int:
        """The number of brokers."""
        return len(self.hosts)


def bootstrap_hosts(config: Config, hostname: str, *, is_recovery: bool = False) -> Bootstrap | None:
    """The ``[bootstrap]`` table for the broker on ``hostname``; None if there is no such table.

    A table without hosts describes an instance with only this broker. Raises ConfigError, whose text names the table.

    With ``is_recovery``, the broker is rank 0 on any host: another rank would try to contact its parent.
    """
    if "bootstrap" not in config:
        return None
    try:
        return _parse_bootstrap(config["bootstrap"], hostname, is_recovery=is_recovery)
    except (ConfigError, ProtocolError) as error:
        raise ConfigError(f"Config file error [bootstrap]: {error}") from None


def _parse_bootstrap(table: Config, hostname: str, *, is_recovery: bool) -> Bootstrap:
    unpack(
        table,
        {
            "hosts": object,
            "curve_cert": str,
            "default_port": int,
            "default_bind": str,
            "default_connect": str,
            "enable_ipv6": bool,
        },
    )
    port = table.get("default_port", -1)
    if port != -1 and not 0 <= port <= 65535:
        raise ConfigError("default_port must be in the range of 0-65535")
    entries = table.get("hosts", [])
    if not isinstance(entries, list):
        raise ConfigError("must be array type")
    hosts: dict[str, dict[str, Any]] = {}
    for index, entry in enumerate(entries):
        with _naming(index):
            _collect_hosts(entry, hosts)
    for index, found in enumerate(hosts.values()):
        with _naming(index):
            _complete_host(found, hosts, table, port)
    if not entries:
        hosts[hostname] = {"host": hostname}
    if is_recovery:
        return Bootstrap(0, tuple(hosts.values()))
    if hostname not in hosts:
        raise ConfigError(f"{hostname} not found in hosts")
    if len(hosts) > 1 and "curve_cert" not in table:
        raise ConfigError("curve_cert must be defined for size > 1")
    return Bootstrap(list(hosts).index(hostname), tuple(hosts.values()))


@contextmanager
def _naming(index: int) -> Iterator[None]:
    try:
        yield
    except (ConfigError, ProtocolError) as error:
        raise ConfigError(f"invalid hosts[{index}]: {error}") from None


def _collect_hosts(entry: Config, hosts: dict[str, dict[str, Any]]) -> None:
    """Add the hosts of an entry. If an earlier entry has the same host, the earlier entry's keys take precedence."""
    unpack(entry, {"host": str}, required=("host",), strict=False)
    try:
        names = decode_hostlist(entry["host"])
    except ProtocolError as error:
        raise ConfigError(f"host key is not a valid RFC 29 hostlist{limit_note(error)}") from None
    for name in names:
        hosts[name] = {**entry, **hosts.get(name, {"host": name})}


def _complete_host(host: dict[str, Any], hosts: dict[str, dict[str, Any]], defaults: Config, port: int) -> None:
    """Check a host, add the defaults, and replace ``%h`` and ``%p``."""
    unpack(host, {"host": str, "bind": str, "connect": str, "parent": str})
    name = host["host"]
    parent = host.get("parent")
    if parent == name:
        raise ConfigError("parent key refers to self")
    if parent is not None and parent not in hosts:
        raise ConfigError("parent key refers to unknown host")
    _check_domain(name)
    for key in ("bind", "connect"):
        template = host.get(key, defaults.get(f"default_{key}"))
        if template is not None:
            host[key] = uri = _format_uri(template, name, port)
            if len(uri.encode()) > _MAX_URI:
                raise ConfigError(f"{key} key is too long")
            if problem := _uri_problem(uri):
                raise ConfigError(f"{key} key {uri} {problem}")


def _format_uri(template: str, host: str, port: int) -> str:
    """Replace ``%h`` by the host, ``%p`` by the port, and ``%%`` by ``%``. Keep ``%`` before other letters."""
    known = {"%h": host, "%p": str(port), "%%": "%", "%": ""}
    return re.sub("%.?", lambda match: known.get(match[0], match[0]), template, flags=re.DOTALL)


def _uri_problem(uri: str) -> str | None:
    scheme, separator, rest = uri.partition("://")
    if not separator:
        return "has no URI scheme"
    if ":*" in uri:
        return "contains 0MQ port wildcard"
    if scheme not in {"ipc", "tcp"}:
        return "URI scheme must be tcp or ipc"
    if not rest:
        return "socket path is empty" if scheme == "ipc" else "address is empty"
    if scheme == "ipc" and len(rest.encode()) > _MAX_SOCKET_PATH:
        return f"socket path must not exceed {_MAX_SOCKET_PATH} bytes"
    return None


def _check_domain(name: str) -> None:
    """Check a host name by RFC 1035, section 2.3.1. As in Flux, a label may also begin with a digit."""
    if not 1 <= len(name) <= 253:
        raise ConfigError(f"{name} domain must be 1-253 characters")
    for label in filter(None, name.split(".")):
        if len(label) > 63:
            raise ConfigError(f"{name} must be 1-63 characters")
        if label.startswith("-") or label.endswith("-"):
            raise ConfigError(f"{name} domain label must not start or end with '-'")
        if unfit := _UNFIT_FOR_DOMAIN.search(label):
            raise ConfigError(f"{name} domain label contains invalid character '{unfit[0]}' ({ord(unfit[0]):#x})")
