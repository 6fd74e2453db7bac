"""Settings that a broker would ignore or fail on obscurely.

``auto`` chooses the embedded broker for them. Otherwise ``flux-start`` rejects them, and the plugin skips.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from pytest_flux.launcher.recovery.old_broker import unreadable_statedir
from pytest_flux.launcher.role import risk_to_cluster
from pytest_flux.launcher.scheduler import has_fluxion
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.changes import CONF, FAKE_NODES
from pytest_flux.protocol.site_model import delays_in

if TYPE_CHECKING:
    from pytest_flux.launcher.engine import Engine
    from pytest_flux.launcher.spec import LaunchSpec

_EMBEDDED_ONLY = {
    "sched-simple.queue-policy": "a real Flux backfills only with [sched-fluxion-qmanager] queue-policy",
    "sched-simple.queue-depth": "a real Flux takes it as an argument of the module",
    "fake-resources.kinds": "a cluster file describes several kinds of nodes to any broker",
    "exec.mock": "submit_mock() works with any broker",
}
"""Configuration keys that flux-core lacks, each with a portable alternative."""

_QUOTA_PLUGIN = "resource_quotas.so"

_MAX_ARGUMENT = 130_000
"""Linux limits each argument of a program to 128 KiB."""

_TABLES_OF_OTHER = {"simple": "sched-fluxion-", "fluxion": "sched-simple."}


def falls_back(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> bool:
    """Whether ``auto`` must choose the embedded broker instead of the ``engine`` that it has found."""
    if spec.broker != "auto" or engine.kind == "embedded" or (spec.role == "guest" and risk_to_cluster(environ)):
        return False
    # A real broker that is chosen explicitly runs without the delays, so that one site file serves both brokers.
    return bool(delays_in(spec.conf) or unmet_requirement(spec, engine, environ))


def unmet_requirement(spec: LaunchSpec, engine: Engine, environ: Mapping[str, str]) -> str:
    """Explain why this engine and scheduler cannot honor the spec; '' if they can."""
    values = {key: value for key, _, value in (setting.partition("=") for setting in spec.conf)}
    if spec.scheduler is not None:
        for key in values:
            # Whole tables come from a site's cluster file, which the user may try with either scheduler.
            if "." in key and key.startswith(_TABLES_OF_OTHER[str(spec.scheduler)]):
                return f"{key} has no effect with the scheduler {spec.scheduler!r}: remove one of the two"
    if engine.kind == "embedded":
        return ""
    real = f"{engine.broker} is a real Flux"
    if spec.sandbox is not None:
        return f"a sandbox needs embedded brokers, and {real}"
    if spec.role == "guest":
        if spec.broker == "auto" and (risk := risk_to_cluster(environ)):
            return risk
        return f"the role 'guest' needs embedded brokers, and {real}, which belongs to the user who starts it"
    if reason := unreadable_statedir(spec, engine, environ):
        return reason
    if spec.clock is not None:
        return f"clock={spec.clock!r}: virtual time is not supported by {engine.broker}"
    if values.get("sched-simple.queue-policy") in ("fcfs", '"fcfs"'):
        del values["sched-simple.queue-policy"]
    for key, alternative in _EMBEDDED_ONLY.items():
        table, _, name = key.partition(".")
        if key in values or f'"{name}"' in values.get(table, ""):
            return f"{key} needs embedded brokers, and {real}: {alternative}"
    if any(key.partition(".")[0] == "banks" for key in values):
        return f"banks need embedded brokers, and {real}, which would ignore their limits"
    loads_quotas = any(key.startswith("job-manager") and _QUOTA_PLUGIN in value for key, value in values.items())
    if not loads_quotas and any(each.startswith("accounting") and "quotas" in each for each in spec.conf):
        return f"accounting.quotas needs embedded brokers, and {real}, which ignores it without {_QUOTA_PLUGIN}"
    if any(key.startswith("fake-resources") for key in values) and engine.lacks(FAKE_NODES, environ):
        return f"fake nodes need flux-core {FAKE_NODES.since} or embedded brokers, and {engine.broker} is older"
    names_hosts = any(setting.startswith("hostlist=") for setting in spec.setattrs) and spec.hosts is None
    if (spec.size or 1) > 1 and names_hosts and any(key.startswith("fake-resources") for key in values):
        # Rank 0 would reject the other brokers, because their host names are not those of the site.
        return f"a cluster with {spec.size} brokers needs embedded brokers, and {real}: use a single broker"
    if len(values.get("resource", "")) > _MAX_ARGUMENT:
        return f"the list of nodes is too long for a broker's command line, and {real}: use embedded brokers"
    if spec.scheduler == "fluxion" and not has_fluxion(engine, environ):
        return f"the scheduler 'fluxion' needs flux-sched or embedded brokers, and {real} without flux-sched"
    if spec.conf and engine.lacks(CONF, environ):
        try:
            conf_as_tables(spec, engine)
        except LaunchError as error:
            return str(error)
    return ""


def conf_as_tables(spec: LaunchSpec, engine: Engine, *, has_rundir: bool = True) -> dict[str, Any]:
    """The content of a file that replaces ``--conf``. Raises LaunchError if no file can."""
    needs = f"--conf={spec.conf[0]}: {engine.broker} has no --conf, which requires flux-core {CONF.since}"
    if not has_rundir or spec.config_path is not None or spec.sysconfig or spec.recovery:
        raise LaunchError(f"{needs}: write a TOML file, and pass its directory as --config-path")
    tables: dict[str, Any] = {}
    for setting in spec.conf:
        name, _, value = setting.partition("=")
        *parents, last = name.split(".")
        table = tables
        try:
            for parent in parents:
                table = table.setdefault(parent, {})
            table[last] = json.loads(value)
        except TypeError, AttributeError, ValueError:
            raise LaunchError(f"{needs}: only the form NAME.NAME=JSON can be emulated") from None
    return tables
