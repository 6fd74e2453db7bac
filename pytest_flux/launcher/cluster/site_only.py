"""The settings that only work on the site itself. docs/site-files.rst lists them for users."""

from __future__ import annotations

import copy
from typing import Any

from pytest_flux.protocol.config_tables import has_own_plugins
from pytest_flux.protocol.jobtap import is_library
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.site_model import SCRIPTS
from pytest_flux.system.unpatched import os

TABLES = ("access", "bootstrap", "pam", "sdexec", "systemd", "tbon")
"""Tables about the site's users, network and services."""

KEYS = {
    "exec": ("imp", "job-shell", "service", "service-override"),
    "resource": ("path", "scheduling", "verify", "rediscover"),
}
"""Keys that name the site's programs, files and hardware. The keys ``exec.sdexec-*`` are left out as well."""

_TIMING = ("per-rank", "timeout", "cancel-on-exception", "release-after")
"""The keys that still matter if a script runs nothing."""


def without_site_only(site: dict[str, Any]) -> dict[str, Any]:
    """A copy of a site's configuration that works on this machine. Invalid values are kept for the later check."""
    config = copy.deepcopy({name: table for name, table in site.items() if name not in TABLES})
    for name, keys in KEYS.items():
        table = _table_or_empty(config, name)
        for key in [key for key in table if key in keys or key.startswith("sdexec-")]:
            del table[key]
    _drop_scripts(_table_or_empty(config, "job-manager"))
    _drop_plugins(_table_or_empty(config, "job-manager"))
    for name in ("validator", "frobnicator"):
        _drop_ingest_plugins(name, _table_or_empty(_table_or_empty(config, "ingest"), name))
    return {name: table for name, table in config.items() if table != {}}


def dropped_scripts(site: dict[str, Any], config: dict[str, Any]) -> dict[str, Any]:
    """The tables of the scripts that the site has and ``config`` lacks, without their commands."""
    written, kept = _table_or_empty(site, "job-manager"), _table_or_empty(config, "job-manager")
    names = [name for name in SCRIPTS if name in written and name not in kept]
    return {name: {key: value for key, value in written[name].items() if key in _TIMING} for name in names}


def dropped_plugins(site: dict[str, Any], config: dict[str, Any]) -> list[str]:
    """The names of the validators, frobnicators and job manager plugins that the site has and ``config`` lacks."""
    return sorted(_plugin_names(site) - _plugin_names(config))


def _plugin_names(config: dict[str, Any]) -> set[str]:
    paths = []
    for table in (("ingest", "validator"), ("ingest", "frobnicator"), ("job-manager",)):
        if isinstance(entries := value_at(config, *table, "plugins"), list):
            paths += [entry.get("load") if isinstance(entry, dict) else entry for entry in entries]
    return {os.path.basename(path) for path in paths if isinstance(path, str)}


def _table_or_empty(parent: dict[str, Any], name: str) -> dict[str, Any]:
    table = parent.get(name)
    return table if isinstance(table, dict) else {}


def _drop_scripts(manager: dict[str, Any]) -> None:
    """Drop the prolog, epilog and housekeeping. On a login node they are installed, and would act on real nodes."""
    for name in SCRIPTS:
        if isinstance(manager.get(name), dict):
            command = manager[name].get("command")
            is_valid = isinstance(command, list) and command and all(isinstance(word, str) for word in command)
            # The IMP runs a script that has no command.
            if command is None or is_valid:
                del manager[name]


def _drop_plugins(manager: dict[str, Any]) -> None:
    """Drop the job manager's plugins in C, such as flux-accounting's. Keep the one for prologs and epilogs."""
    plugins = manager.get("plugins")
    if not isinstance(plugins, list):
        return
    manager["plugins"] = []
    for entry in plugins:
        path = entry.get("load") if isinstance(entry, dict) else None
        if not isinstance(path, str):
            manager["plugins"].append(entry)
        elif not is_library(path):
            # Brokers find their own plugins by name; the site's directory may not exist here.
            manager["plugins"].append({**entry, "load": os.path.basename(path)})


def _drop_ingest_plugins(name: str, worker: dict[str, Any]) -> None:
    """Drop the site's own validators or frobnicators, with their arguments, unless they are files that exist here."""
    plugins = worker.get("plugins")
    if not isinstance(plugins, list) or not all(isinstance(plugin, str) for plugin in plugins):
        return
    kept = [plugin for plugin in plugins if not has_own_plugins(name, [plugin], []) or os.path.isfile(plugin)]
    if kept != plugins:
        worker["plugins"] = kept
        if isinstance(worker.get("args"), list):
            worker["args"] = [text for text in worker["args"] if not has_own_plugins(name, [], [str(text)])]
        if not kept:
            del worker["plugins"]
