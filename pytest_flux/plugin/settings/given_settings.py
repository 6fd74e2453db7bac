"""The settings that options and ini files give, combined for instances and for ``--flux-show-config``."""

from __future__ import annotations

from typing import Any

import pytest

from pytest_flux.plugin.settings.interface import PAIRS, RUN, SHAPE
from pytest_flux.plugin.settings.options import origin, path_of


def shape_of(config: pytest.Config) -> dict[str, Any]:
    """The settings of instances that options and ini files set, under the names of Settings."""
    said = {setting.name: origin(config, setting) for setting in SHAPE}
    shape = {name: value for name, (value, place) in said.items() if place != "default"}
    if "cluster" in shape:
        shape["cluster"] = path_of(config, "cluster")
    if "sandbox" in shape:
        shape["sandbox"] = _parse_sandbox(shape["sandbox"])
    attributes = {name: value for name, (value, _) in pairs(config, "attr").items()}
    tables = {"attrs": attributes, "conf": conf_of(config)}
    return {**shape, **{name: table for name, table in tables.items() if table}}


def check(config: pytest.Config) -> None:
    """Raise UsageError for an invalid option or ini value."""
    for setting in RUN:
        origin(config, setting)
    if shape := shape_of(config):
        from pytest_flux.instance.settings import Settings, SettingsError, update

        try:
            update(Settings(), shape, "settings")
        except SettingsError as error:
            raise pytest.UsageError(f"flux: {error}") from None


def _parse_sandbox(text: str) -> bool | tuple[str, ...]:
    """Convert true, false, or paths that are separated by commas or on separate lines."""
    if text.lower() in ("true", "false"):
        return text.lower() == "true"
    return tuple(filter(None, map(str.strip, text.replace("\n", ",").split(","))))


def show(config: pytest.Config) -> str:
    """All settings with their origins, one on each line."""
    rows = [(f"flux_{setting.name}", *origin(config, setting)) for setting in (*SHAPE, *RUN)]
    rows += [(f"flux_{name}[{key}]", *given) for name in PAIRS for key, given in pairs(config, name).items()]
    rows += [("flux_findings", *given) for given in finding_filters(config)]
    width = max(len(f"{name} = {value}") for name, value, _ in rows)
    return "\n".join(f"{f'{name} = {value}':<{width}}  ({place})" for name, value, place in rows)


def pairs(config: pytest.Config, name: str) -> dict[str, tuple[str, str]]:
    """The values given for ``attr`` or ``conf``, by name, each with its origin.

    The command line overrides ini settings.
    """
    entries = [(text, "ini") for text in config.getini(f"flux_{name}")]
    entries += [(text, "command line") for text in config.getoption(f"flux_{name}") or ()]
    result = {}
    for text, place in entries:
        key, equals, value = text.partition("=")
        if not equals or not key.strip():
            raise pytest.UsageError(f"--flux-{name}, flux_{name}: {text!r}: expected NAME=VALUE")
        result[key.strip()] = value.strip(), place
    return result


def finding_filters(config: pytest.Config) -> list[tuple[str, str]]:
    """Each filter of ``flux_findings``, with its origin. Later ones override earlier ones."""
    sources = {"ini": config.getini("flux_findings"), "command line": config.getoption("flux_findings") or ()}
    return [(text.strip(), place) for place, lines in sources.items() for line in lines for text in line.split(",")]


def conf_of(config: pytest.Config) -> dict[str, Any]:
    """The broker configuration from ``flux_conf``. Values are JSON; anything else is text."""
    import json

    table: dict[str, Any] = {}
    for key, (value, _) in pairs(config, "conf").items():
        *parents, last = key.split(".")
        inner = table
        for parent in parents:
            inner = inner.setdefault(parent, {})
            if not isinstance(inner, dict):
                raise pytest.UsageError(f"--flux-conf, flux_conf: {key!r}: {parent!r} is a value, not a table")
        try:
            inner[last] = json.loads(value)
        except ValueError:
            inner[last] = value
    return table
