"""The value of one setting for the whole run: that of the command line, ini file or preset, else the default."""

# ruff: noqa: ANN401 - the type of a value depends on its setting

from __future__ import annotations

import re
from typing import Any

import pytest

from pytest_flux.instance.setting_table.presets import PRESETS
from pytest_flux.instance.setting_table.row import Setting
from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import paths
from pytest_flux.plugin.settings.interface import UNSET, read_ini


def value_of(config: pytest.Config, name: str) -> Any:
    """The value of the setting ``name``, with relative paths resolved as its row says. Raises UsageError."""
    setting = OPTIONS[name]
    value, source = origin(config, setting)
    base = config.inipath.parent if source == "ini" and config.inipath else config.invocation_params.dir
    return paths.of_option(setting, value, base, config)


def path_of(config: pytest.Config, name: str) -> str | None:
    """The path that a setting names; None if it names none."""
    return value_of(config, name) or None


def early_value(config: pytest.Config, name: str) -> Any:
    """The value of a setting that is not repeatable. This works before pytest has parsed all options."""
    setting = OPTIONS[name]
    given = (getattr(parsed, setting.key, None) for parsed in (config.option, pytest_private.early_options(config)))
    value = next((value for value in given if value is not None), None)
    if value is None:
        return _configured(config, setting)[0]
    return setting.default if value in UNSET else convert(setting, value)


def origin(config: pytest.Config, setting: Setting) -> tuple[Any, str]:
    """The value of a setting, and its source. Raises UsageError."""
    if setting.kind.is_repeatable:
        given = entries(config, setting)
        try:
            return setting.kind.parse_array([text for text, _ in given]), given[-1][1] if given else "default"
        except ValueError as error:
            raise _invalid(setting, str(error)) from None
    value = config.getoption(setting.key)
    if value is not None:
        return convert(setting, value), "command line"
    return _configured(config, setting)


def _configured(config: pytest.Config, setting: Setting) -> tuple[Any, str]:
    """The value and the source of a setting that is not on the command line."""
    value, source = _ini(config, setting), "ini"
    if value in UNSET and setting.name != "preset":
        value, source = _preset(config).get(setting.name), "preset"
    return (setting.default, "default") if value in UNSET else (convert(setting, value), source)


def _preset(config: pytest.Config) -> dict[str, object]:
    return PRESETS[early_value(config, "preset")]


def entries(config: pytest.Config, setting: Setting) -> list[tuple[str, str]]:
    """Each entry of a repeatable setting, with its source. Later ones override earlier ones. Raises UsageError."""
    found = []
    for source, lines in (
        ("preset", _preset(config).get(setting.name, ())),
        ("ini", _ini(config, setting)),
        ("command line", config.getoption(setting.key) or []),
    ):
        if not isinstance(lines, (list, tuple)) or not all(isinstance(line, str) for line in lines):
            raise _invalid(setting, f"{lines!r}: expected an array of strings, each {setting.kind.metavar}")
        for line in lines:
            convert(setting, line)
            found.append((line, source))
    return found


def convert(setting: Setting, value: object) -> Any:
    """Parse the value of an option or ini key. Raises UsageError."""
    is_array = isinstance(value, (list, tuple))
    words = value if isinstance(value, (list, tuple)) else [value]
    if any(isinstance(word, (list, dict)) for word in words):
        raise _invalid(setting, f"{value!r}: expected the value of {setting.usage}, not a table or nested array")
    try:
        return setting.kind.parse_array(list(map(str, words))) if is_array else setting.kind.parse(value)
    except ValueError as error:
        raise _invalid(setting, f"{value!r}: {error}") from None


def _ini(config: pytest.Config, setting: Setting) -> Any:
    value = _raw_ini(config, setting)
    # TOML has comments of its own, but not inside a string of several lines.
    if config.inipath is None or config.inipath.suffix != ".toml" or (isinstance(value, str) and "\n" in value):
        for line in value if isinstance(value, list) else [value]:
            _reject_comment(setting, line)
    return value


def _reject_comment(setting: Setting, text: object) -> None:
    """pytest leaves a comment in the value. We cannot remove it, because a path or command may look the same."""
    if isinstance(text, str) and re.search(r"(^|\s)[#;]", re.sub(r"\"[^\"]*\"|'[^']*'", "_", text)):
        advice = f"put a comment on a line of its own; if this is the value, use a TOML file or {setting.option}"
        raise _invalid(setting, f"{text!r}: {advice}")


def _raw_ini(config: pytest.Config, setting: Setting) -> Any:
    try:
        return read_ini(config, setting.key) if setting.has_ini else None
    except (TypeError, ValueError, pytest.UsageError) as error:
        # pytest allows one type for each key. We accept more, such as a duration for seconds, or an array for words.
        raw = pytest_private.raw_ini(config, setting.key)
        if raw is None:
            raise pytest.UsageError(f"{setting.key}: {error}") from None
        return raw


def _invalid(setting: Setting, reason: str) -> pytest.UsageError:
    return pytest.UsageError(f"{setting.option}, {setting.key}: {reason}")
