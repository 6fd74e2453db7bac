"""The values of the command line options and ini settings for a run. ``interface.py`` declares them."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux._moved import MOVED_FROM_OPTIONS
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings.interface import RUN, SHAPE, UNSET, Setting

if TYPE_CHECKING:
    from collections.abc import Callable

_TRUE = ("1", "true", "yes", "on")
_FALSE = ("0", "false", "no", "off")


def convert(setting: Setting, value: Any) -> Any:  # noqa: ANN401 - what pytest has
    """Convert the value of an option or ini setting to the type of its default. Raises UsageError."""
    kind: Callable[[Any], Any] = type(setting.default)
    if setting.metavar == "SECONDS":
        kind = _seconds
    try:
        converted = _truth(value) if kind is bool else kind(value)
    except (TypeError, ValueError):
        what = _EXPECTED.get(kind, "expected a number")
    else:
        if setting.choices and converted not in setting.choices:
            what = f"valid values: {', '.join(filter(None, setting.choices))}"
        elif kind is int and converted < 0:
            what = "expected a number >= 0"
        else:
            return converted
    option = setting.name.replace("_", "-")
    raise pytest.UsageError(f"--flux-{option}, flux_{setting.name}: {value!r}: {what}")


def _truth(value: bool | str) -> bool:
    """Convert a word in an ini file to bool. Raises ValueError."""
    if isinstance(value, bool):
        return value
    word = str(value).lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(value)
    return word in _TRUE


def _seconds(value: float | str) -> float:
    from pytest_flux.client.timeouts import to_seconds

    return float(to_seconds(value))


_EXPECTED: dict[object, str] = {
    bool: "expected true or false",
    _seconds: "expected seconds, or a duration such as 90s",
}


def origin(config: pytest.Config, setting: Setting) -> tuple[Any, str]:
    """The value of a setting, and its source: the command line, else an ini setting, else the default."""
    value = config.getoption(f"flux_{setting.name}")
    if value is not None:
        return convert(setting, value), "command line"
    value = _ini(config, setting)
    return (setting.default, "default") if value in UNSET else (convert(setting, value), "ini")


def _ini(config: pytest.Config, setting: Setting) -> Any:  # noqa: ANN401 - str, or what TOML has
    name = f"flux_{setting.name}"
    try:
        return config.getini(name)
    except (TypeError, ValueError, pytest.UsageError) as error:
        raw = pytest_private.raw_ini(config, name)
        if raw is None:
            raise pytest.UsageError(f"{name}: {error}") from None
        return raw


def value_of(config: pytest.Config, name: str) -> Any:  # noqa: ANN401 - by the setting's type
    """The value of the setting ``name``, which must be one of those in the table RUN."""
    return next(origin(config, setting)[0] for setting in RUN if setting.name == name)


def path_of(config: pytest.Config, name: str) -> str | None:
    """The absolute path that a setting names, if any. A relative path in an ini file starts at that file."""
    value, place = next(origin(config, setting) for setting in (*RUN, *SHAPE) if setting.name == name)
    base = config.inipath.parent if place == "ini" and config.inipath else config.invocation_params.dir
    return str(base / value) if value else None


def early_value(config: pytest.Config, name: str) -> Any:  # noqa: ANN401 - by the setting's type
    """The value of any setting. This works before pytest has parsed all options."""
    setting = next(setting for setting in (*RUN, *SHAPE) if setting.name == name)
    given = (getattr(parsed, f"flux_{name}", None) for parsed in (config.option, config.known_args_namespace))
    value = next((value for value in given if value is not None), _ini(config, setting))
    return setting.default if value in UNSET else convert(setting, value)


def wants_bindings(config: pytest.Config) -> bool:
    """Whether ``--flux-bindings`` or its ini setting is given."""
    return bool(early_value(config, "bindings"))


def __getattr__(name: str) -> object:
    if name not in MOVED_FROM_OPTIONS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"pytest_flux.plugin.settings.{MOVED_FROM_OPTIONS[name]}"), name)
