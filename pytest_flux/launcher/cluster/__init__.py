"""``cluster=``: turn the Flux configuration of a site into that of a test instance.

The result is an ordinary configuration, which both engines understand: the site's tables (``files``), without those
that only work on the site (``site_only``), and with its nodes as ``[[resource.config]]`` in the order of their ranks
(``nodes``). ``[fake-resources]`` keeps all nodes up without brokers. Brokers get the result as ``--conf`` arguments,
before those of the user, which can therefore override single values.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.resource.config import configured_resources
from pytest_flux.launcher.cluster.access import with_access
from pytest_flux.launcher.cluster.banks import has_only_users, missing_banks, unknown_quotas, with_banks
from pytest_flux.launcher.cluster.counts import find_single_ids
from pytest_flux.launcher.cluster.excluded import without_excluded_nodes
from pytest_flux.launcher.cluster.files import Site, read_site
from pytest_flux.launcher.cluster.mistakes import check, check_queues, check_release
from pytest_flux.launcher.cluster.nodes import with_fake_nodes
from pytest_flux.launcher.cluster.queue_hosts import with_captured_hosts, with_queue_properties
from pytest_flux.launcher.cluster.site_only import dropped_plugins, dropped_scripts, without_site_only
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol import changes
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.schedulers import FLUXION_MODULES
from pytest_flux.protocol.site_model import TABLE, find_changes
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

_COMPACT = (",", ":")


def cluster_config(paths: Sequence[str]) -> dict[str, Any]:
    """The configuration for an instance that models the site in these files or directories. Raises LaunchError."""
    return _config_of(read_site(paths))


def _config_of(site: Site) -> dict[str, Any]:
    try:
        config = with_banks(site, without_site_only(site.config))
        if not has_only_users(site):
            config = with_fake_nodes(site, config)
        config = with_captured_hosts(site, config)
        check(site, config)
        check_release(site)
        check_queues(site, config)
    except LaunchError as error:
        # A file that was not read may be the cause.
        raise LaunchError("\n".join((str(error), *site.notes()))) from None
    return config


def _with_derived(site: Site, config: dict[str, Any], role: str) -> dict[str, Any]:
    """Tell embedded brokers how ``config`` differs from the site's."""
    model = dict(config.get(TABLE, {}))
    if dropped := dropped_scripts(site.config, config):
        model["dropped"] = dropped
    if plugins := dropped_plugins(site.config, config):
        model["dropped-plugins"] = plugins
    if value_at(site.config, "exec", "sdexec-constrain-resources") is True:
        model["constrained-resources"] = True
    if role == "guest":
        model["changes"] = find_changes(site.config, config)
    return {**config, TABLE: model} if model else config


def with_cluster(spec: LaunchSpec, paths: Sequence[str]) -> LaunchSpec:
    """Make a launch spec model the site in these files or directories. Raises LaunchError."""
    site = read_site(paths)
    config, spec = _with_derived(site, _config_of(site), spec.role), with_access(spec, site)
    conf = (f"{name}={json.dumps(table, separators=_COMPACT)}" for name, table in config.items())
    setattrs, entries = spec.setattrs, config.get("resource", {}).get("config")
    if entries and not any(setting.startswith(("hostlist=", "resource.config=")) for setting in setattrs + spec.conf):
        # Constraints on hosts are checked against this attribute, and many commands map ranks to hosts with it.
        setattrs += (f"hostlist={configured_resources(entries).nodelist}",)
    return spec._replace(
        size=1 if spec.size is None else spec.size,
        conf=(*conf, *spec.conf),
        setattrs=setattrs,
        notes=site.notes() + missing_banks(site, spec.conf) + unknown_quotas(site),
        count_notes=find_single_ids(site),
        # An empty table counts too, but ``config`` lacks those.
        scheduler=spec.scheduler or ("fluxion" if site.config.keys() & FLUXION_MODULES else None),
    )


def for_real_broker(spec: LaunchSpec, engine: Engine) -> LaunchSpec:
    """Adapt a spec that ``with_cluster`` has made to an installed Flux. Raises LaunchError."""
    reduced = without_excluded_nodes(spec)
    # A queue may name the nodes that were just removed.
    if reduced != spec or engine.lacks(changes.QUEUE_HOSTS, os.environ):
        return with_queue_properties(reduced, spec)
    return spec
