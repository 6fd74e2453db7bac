"""All settings that options and ini files give: for instances, for validation, and for ``--flux-show-config``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from pytest_flux.instance.setting_table.kinds import Table
from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.instance.setting_table.table import OF_INSTANCE, OPTIONS
from pytest_flux.plugin.settings import interface, options


def shape_of(config: pytest.Config) -> dict[str, Any]:
    """The settings of instances that options and ini files set, under the names of Settings."""
    sources = {each.name: options.origin(config, each)[1] for each in OF_INSTANCE if each.group}
    shape = {name: options.value_of(config, name) for name, source in sources.items() if source != "default"}
    if "ini" in (sources["cores"], sources["gpus"]):
        from pytest_flux.instance.settings import overridden_counts

        of_command_line = {name: shape[name] for name, source in sources.items() if source == "command line"}
        shape |= overridden_counts(shape, [of_command_line])
    return shape


def check(config: pytest.Config) -> None:
    """Raise UsageError for an invalid option or ini value."""
    try:
        for name, setting in OPTIONS.items():
            if interface.is_given(config, name):
                setting.check(options.value_of(config, name))
        if shape := shape_of(config):
            # Many runs have an option but start no instance, and need not pay for this import.
            from pytest_flux.instance.settings import Settings, check_counts

            check_counts(Settings(**shape))
    except ValueError as error:
        raise pytest.UsageError(f"flux: settings: {error}") from None


def show(config: pytest.Config) -> str:
    """All settings with their sources, one on each line."""
    rows = [row for setting in OPTIONS.values() if setting.has_ini for row in _rows(config, setting)]
    width = max(len(text) for text, _ in rows)
    return "\n".join(f"{text:<{width}}  ({source})" for text, source in rows)


def _rows(config: pytest.Config, setting: Setting) -> Iterator[tuple[str, str]]:
    kind = setting.kind
    if isinstance(kind, Table):
        for name, (value, source) in assignments(config, setting).items():
            yield f"{setting.key}[{name}] = {value}", source
    elif kind.is_repeatable:
        for text, source in options.entries(config, setting):
            yield from ((f"{setting.key} = {each}", source) for each in kind.parse(text))
    else:
        given, source = options.origin(config, setting)
        shown = ",".join(given) if isinstance(given, tuple) else given
        is_empty = source == "default" and not given and kind.ini_type == "string"
        yield f"{setting.key} = {'' if is_empty else shown}", source


def assignments(config: pytest.Config, setting: Setting) -> dict[str, tuple[str, str]]:
    """The last value that was given for each name of a table, with its source."""
    parsed = ((*setting.kind.parse(text), source) for text, source in options.entries(config, setting))
    return {name: (value, source) for name, value, source in parsed}
