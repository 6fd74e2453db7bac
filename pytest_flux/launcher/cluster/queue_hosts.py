"""Translate ``queues.NAME.hosts`` (RFC 33) into the property ``+NAME`` and ``requires``, which all brokers know."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.launcher.cluster.files import has_key
from pytest_flux.launcher.cluster.mistakes import check, error_at
from pytest_flux.launcher.cluster.nodes import entries_of, placeholder
from pytest_flux.launcher.counts import read_sources
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol import changes
from pytest_flux.protocol.config_tables import membership_property, queues_by_property
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_ranges
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.limits import MAX_IDS, MAX_NODES, Budget
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.protocol.resource_set import is_property
from pytest_flux.protocol.site_model import TABLE

if TYPE_CHECKING:
    from pytest_flux.launcher.cluster.files import Site
    from pytest_flux.launcher.spec import LaunchSpec


def with_queue_properties(site: Site, config: dict[str, Any]) -> dict[str, Any]:
    """Translate the key in a checked configuration that has the site's nodes. Raises LaunchError."""
    queues = {name: table for name, table in config.get("queues", {}).items() if "hosts" in table}
    if not queues:
        return config
    resources = decode_config(config).resources
    assert resources is not None
    resource = config.get("resource", {})
    # A captured R already has the properties, but a later file may have changed the hosts.
    derived = set(map(membership_property, queues))
    entries = [_without(entry, derived) for entry in resource.get("config") or entries_of(resources, resources.hosts)]
    hosts = _SiteHosts(site, resources.hosts)
    for name, table in queues.items():
        try:
            _check_queue(name, table, value_at(config, TABLE, "flux-version") or FOLLOWED)
            if members := hosts.select(name, table["hosts"]):
                entries.append({"hosts": encode_hostlist(members), "properties": [membership_property(name)]})
        except ProtocolError as error:
            raise error_at(site, ("queues", name, "hosts"), str(error)) from None
    translated = {**config, "queues": queues_by_property(config), "resource": {**resource, "config": entries}}
    # The new properties count towards the size limits.
    check(site, translated)
    return translated


def check_overrides(site: Site, spec: LaunchSpec) -> None:
    """Raise LaunchError for a ``conf`` that would undo the translation, or have no effect after it."""
    names = [name for name in site.config.get("queues") or () if has_key(site.config, ("queues", name, "hosts"))]
    sources = read_sources(spec._replace(config_path=None), {}) if names else None
    if sources is None:
        return
    keys: list[tuple[str, ...]] = [("resource", "config"), ("resource", "path"), ("fake-resources",)]
    keys += [("queues", name, "hosts") for name in site.config["queues"]]
    keys += [("queues", name, key) for name in names for key in ("requires", "parent")]
    for key in keys:
        if has_key(sources.config, key):
            raise LaunchError(
                f"conf cannot set {'.'.join(key)} for a site whose queues name their hosts: change the site's files"
            )


def _without(entry: dict[str, Any], properties: set[str]) -> dict[str, Any]:
    if "properties" not in entry:
        return entry
    return {**entry, "properties": [name for name in entry["properties"] if name not in properties]}


def _check_queue(name: str, table: dict[str, Any], version: str) -> None:
    if not changes.QUEUE_HOSTS.is_in(parse_release(version)):
        raise ProtocolError(
            f"1 object item(s) left unpacked: hosts; flux-core {version} lacks this key: use 'requires', or set "
            f"{TABLE}.flux-version to the site's version if that is {changes.QUEUE_HOSTS.since} or newer"
        )
    for key in ("requires", "parent"):
        if key in table:
            raise ProtocolError(f"'hosts' and {key!r} are mutually exclusive: remove one of them")
    if not is_property(name) or " " in name or "\t" in name:
        raise ProtocolError(f"{membership_property(name)!r} is not a valid property (RFC 20): rename the queue")


class _SiteHosts:
    """The hosts that queues may name, including the excluded ones that a captured R lacks.

    If those are excluded by rank, we know only their number, and accept that many unknown names in the capture.
    """

    def __init__(self, site: Site, hosts: list[str]) -> None:
        self._hosts, self._present = hosts, set(hosts)
        self._budget = Budget("hosts of all queues", MAX_IDS)
        # The first value is that of the capture. Later files do not change what its R lacks.
        values = (document.value for document in site.documents)
        self._capture = next((each for each in values if isinstance(value_at(each, "resource", "exclude"), str)), {})
        exclude = value_at(self._capture, "resource", "exclude") or ""
        self._absent: set[str] = set()
        self._max_absent = sum(host == placeholder(rank) for rank, host in enumerate(hosts))
        try:
            self._max_absent += sum(max(0, high + 1 - max(low, len(hosts))) for low, high in decode_ranges(exclude))
        except ProtocolError:
            with suppress(ProtocolError):
                self._absent = set(expand(decode_host_ranges(exclude), limit=MAX_NODES)) - self._present

    def select(self, queue: str, value: object) -> list[str]:
        """The modelled hosts among those that a queue names. Raises ProtocolError."""
        named = self._hosts if value == "all" else _parse_hosts(value)
        self._budget.spend(len(named))
        unknown = [host for host in named if host not in self._present and host not in self._absent]
        self._absent.update(unknown)
        # The site's Flux has checked the names in the capture, but one in a later file may be misspelled.
        is_captured = value == value_at(self._capture, "queues", queue, "hosts")
        if unknown and (not is_captured or len(self._absent) > self._max_absent):
            valid = encode_hostlist(self._hosts)[:200]
            raise ProtocolError(f"the site has no host {encode_hostlist(unknown)[:200]}; valid hosts: {valid}")
        return [host for host in named if host in self._present]


def _parse_hosts(value: object) -> list[str]:
    expected = f'expected "all" or hosts such as "node[1-4]", got {value!r:.80}'
    try:
        hosts = expand(decode_host_ranges(value), limit=MAX_NODES) if isinstance(value, str) else []
    except ProtocolError as error:
        raise ProtocolError(f"{expected}: {error}") from None
    if not hosts:
        raise ProtocolError(expected)
    return list(dict.fromkeys(hosts))
