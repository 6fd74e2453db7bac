"""Give a new broker the version, scripts and host names of the modelled site (``protocol/site_model.py``)."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded import pedantic
from pytest_flux.environment import fake_node, scratch, site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.release import describe_newer, parse_release
from pytest_flux.system.stderr import report

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes

_TABLE = "pytest-flux"
"""``site_model.TABLE``. Most brokers do not need that module."""


def apply_model(attributes: Attributes, config: dict[str, Any]) -> None:
    """Set the version, and add the modelled scripts to ``config``. Raises ProtocolError."""
    if "jobid" not in attributes and fake_node.HOST not in os.environ:
        # This instance was only started from the environment of a site. It does not run there.
        site_environ.inherit(os.environ, {})
    if _TABLE in config:
        from pytest_flux.protocol.site_model import DERIVED, check_model

        check_model(config[_TABLE], DERIVED)
        _replace_scripts(config, config[_TABLE])
        if version := config[_TABLE].get("flux-version"):
            os.environ[site_environ.VERSION] = version
        if config[_TABLE].get("ascii-only"):
            os.environ[site_environ.ASCII_ONLY] = "1"
    _describe_release(attributes)


def _describe_release(attributes: Attributes) -> None:
    """Set the attributes that depend on the site's release."""
    attributes.correct("version", site_environ.version())
    if site_environ.has(changes.CONSTRAINED_RESOURCES):
        attributes.setdefault("constrained-resources", "0")
    if "jobid" not in attributes and not site_environ.has(changes.INSTANCE_NAME):
        attributes.correct("jobid-path", "/")


def _replace_scripts(config: dict[str, Any], model: dict[str, Any]) -> None:
    from pytest_flux.protocol.site_model import IDLE, SCRIPTS, STATE_WAIT, longer_delay

    manager = config.get("job-manager", {})
    if not isinstance(manager, dict):
        return
    dropped = {}
    for name, table in model.get("dropped", {}).items():
        # A test may have overridden some keys. With a command, it runs a script of its own, on the site's terms.
        given = manager.get(name, {})
        if isinstance(given, dict) and "command" in given:
            manager[name] = table | given
        elif isinstance(given, dict):
            dropped[name] = table | manager.pop(name, {})
    # For each script with a duration, the key that sets it.
    keys = {name: name for name in SCRIPTS if name in model}
    if longer_delay(model, "epilog") == STATE_WAIT:
        keys["epilog"] = STATE_WAIT
    for name, key in keys.items():
        given = manager.get(name, {})
        if name in dropped or not isinstance(given, dict):
            continue
        if "command" not in given:
            dropped[name] = given
        elif pedantic.report is not None:
            effect = "no effect in CLEANUP" if key == STATE_WAIT else "no effect"
            pedantic.report(f"{_TABLE}.{key} has {effect}, because the {name} has a command", "site-setting")
    untimed = [name for name in dropped if name not in keys]
    if untimed and pedantic.tolerate("the site's scripts are dropped", scripts=", ".join(untimed)):
        dropped = {name: table for name, table in dropped.items() if name in keys}
    if dropped:
        durations = {name: str(model[key]) for name, key in keys.items()}
        idle = {name: {**table, "command": [IDLE, durations.get(name, "1s")]} for name, table in dropped.items()}
        if "epilog" in idle and keys.get("epilog") == STATE_WAIT:
            # This wait says nothing about the site's script, so it must not exceed a timeout and drain the nodes.
            idle["epilog"].pop("timeout", None)
        if keys.keys() & {"prolog", "epilog"}:
            manager = _with_perilog(manager)
        _replace_manager(config, model, manager | idle)


def _with_perilog(manager: dict[str, Any]) -> dict[str, Any]:
    """Load the plugin that runs prologs and epilogs, unless the site does."""
    from pytest_flux.protocol.jobtap import PERILOG

    plugins = manager.get("plugins", [])
    if not isinstance(plugins, list):
        return manager
    if any(isinstance(each, dict) and os.path.basename(str(each.get("load"))) == PERILOG for each in plugins):
        return manager
    return manager | {"plugins": [*plugins, {"load": PERILOG}]}


def _replace_manager(config: dict[str, Any], model: dict[str, Any], manager: dict[str, Any]) -> None:
    """Replace ``[job-manager]``. A guest still sees the table that the site has written."""
    from pytest_flux.protocol.site_model import find_changes, undo_changes

    if "changes" in model:
        written = undo_changes(config, model["changes"]).get("job-manager")
        model["changes"] |= find_changes({"job-manager": written}, {"job-manager": manager})
    config["job-manager"] = manager


def warn_of_newer_site() -> None:
    """Tell the user of ``flux-start``, who has no summary of a test run, if we do not know the site's release."""
    if line := describe_newer("the site", parse_release(site_environ.version())):
        report(f"Warning: {line}")


def publish_id_style(attributes: Attributes) -> None:
    """Tell the fixture whether the site writes job ids in ASCII. An earlier instance may have left its mark."""
    if attributes.get("rank") != "0":
        return
    path = f"{scratch.directory_of(attributes.get('rundir') or '')}/{site_environ.ASCII_ONLY_MARK}"
    if site_environ.ASCII_ONLY in os.environ:
        open(path, "wb").close()
    elif os.path.exists(path):
        os.unlink(path)


def publish_hosts(attributes: Attributes, config: dict[str, Any]) -> None:
    """Let Python programs use the names of the fake nodes. Needs the rundir."""
    if "fake-resources" not in config or not config.get(_TABLE, {}).get("host-names", True):
        return
    from pytest_flux.embedded.broker.resource.config import decode_config

    resources = decode_config(config, site_environ.release()).resources
    path = os.path.abspath(f"{scratch.directory_of(attributes.get('rundir') or '')}/hosts-{attributes.get('rank')}")
    with open(path, "w", encoding="utf-8") as file:
        print(site_environ.UNLISTED_LOGIN, *(resources.hosts if resources else ()), sep="\n", file=file)
    os.environ[site_environ.HOSTS_FILE] = path
