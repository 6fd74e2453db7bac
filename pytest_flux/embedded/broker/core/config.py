"""The configuration of an instance: TOML files and ``--conf``.

The module accepts the same input as flux-core (flux-broker(1), flux-config(5)), and returns the JSON object that
clients get from ``config.get``. Error texts are Flux's, except those of Python's parsers. TOML is version 1.0, but
arrays of mixed types are refused, as in flux-core.
"""

from __future__ import annotations

import errno
import json
import os
import re
from datetime import date, datetime, time
from typing import Any

from pytest_flux.embedded.broker.core.files import read_bounded, read_regular
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import json_integer, json_real, merge_tables
from pytest_flux.protocol.limits import MAX_CONFIG_FILE
from pytest_flux.protocol.text import decode_plain_text

Config = dict[str, "Any"]

_INVALID = os.strerror(errno.EINVAL)
_TOML_PLACE = re.compile(r" \(at (?:line ([0-9]+), column [0-9]+|end of document)\)$")


class ConfigError(ValueError):
    """A configuration that cannot be used."""


def load_config(path: str, *, waits: bool = False) -> Config:
    """Read the configuration in ``path``: a file, JSON or TOML by its name, or a directory with ``*.toml`` files.

    The files of a directory are merged in the order of their names. Pipes are only accepted with ``waits``, because
    reading from them may take time. Raises ConfigError, whose text Flux puts after ``Config file error: ``.
    """
    try:
        os.stat(path)
    except OSError as error:
        raise ConfigError(f"stat: {path}: {error.strerror}") from None
    if not os.path.isdir(path):
        return _read(path, waits=waits)
    try:
        names = sorted(os.listdir(path))
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from None
    config: Config = {}
    for name in names:
        if name.endswith(".toml") and not name.startswith("."):
            merge_tables(config, _read(f"{path}/{name}", waits=waits))
    return config


def update_config(config: Config, value: str) -> None:
    """Change ``config`` as ``--conf=value`` does. An invalid value changes nothing.

    A ``value`` that begins with ``{`` is a JSON object. A value of several lines is TOML. In a value ``KEY=VAL``, KEY
    is a path with dots, and VAL is JSON or, if it cannot be parsed, a string. Any other value is the path of a TOML
    or ``.json`` file. Raises ConfigError, whose text Flux puts after ``--conf: ``.
    """
    is_long = "\n" in value
    if (value.lstrip(" \t\r\n") if is_long else value).startswith("{"):
        try:
            added = _parse_json(value)
        except _ParserError as error:
            raise ConfigError(f"inline JSON: {error}") from None
        assert isinstance(added, dict)  # JSON that begins with a brace is an object
        merge_tables(config, added)
    elif is_long:
        try:
            merge_tables(config, _parse_toml(value, "converting inline TOML to JSON"))
        except _ParserError as error:
            raise ConfigError(f"line {error.line}: {error}") from None
    elif "=" in value:
        _set_key(config, *value.split("=", 1))
    else:
        merge_tables(config, _read(value, waits=True))


_MAX_DOTS = 1000
"""The most dots that a key may have. tomli takes quadratic time: minutes for 30,000 dots."""


class _ParserError(Exception):
    """An error of a parser, with the line."""

    def __init__(self, text: str, line: int) -> None:
        super().__init__(text)
        self.line = line


def _read(path: str, *, waits: bool) -> Config:
    read = read_bounded if waits else read_regular
    try:
        text = decode_plain_text(read(path, MAX_CONFIG_FILE), path)
    except OSError as error:
        raise ConfigError(f"{path}: {error.strerror}") from None
    except ProtocolError as error:
        raise ConfigError(str(error)) from None
    if path.rpartition(".")[2] != "json":
        return parse_toml(text, path)
    try:
        value = _parse_json(text)
    except _ParserError as error:
        raise ConfigError(f"{path}:{error.line}: {error}") from None
    if not isinstance(value, dict):
        raise ConfigError(f"{path}: JSON must be an object")
    return value


def parse_toml(text: str, path: str) -> Config:
    """Parse the text of a TOML file. Raises ConfigError, whose text starts with ``path``."""
    try:
        return _parse_toml(text, f"{path}: converting TOML to JSON")
    except _ParserError as error:
        raise ConfigError(f"{path}:{error.line}: {error}") from None


def _parse_toml(text: str, conversion: str) -> Config:
    import tomli

    if any(word.count(".") > _MAX_DOTS for word in text.replace(",", " ").split()):
        raise ConfigError(f"{conversion}: nested too deeply")
    try:
        table = tomli.loads(text)
    except (ValueError, RecursionError) as error:
        match = _TOML_PLACE.search(str(error))
        line = match[1] if match else None
        place = int(line) if line else max(1, len(text.splitlines()))
        raise _ParserError(_TOML_PLACE.sub("", str(error)), place) from None
    try:
        return {key: _as_json(value, f"{conversion}: {key}") for key, value in table.items()}
    except RecursionError:  # for example, because a key has a thousand dots
        raise ConfigError(f"{conversion}: nested too deeply") from None


def _as_json(value: object, where: str) -> object:
    """Convert a TOML value to JSON as flux-core does. If that is impossible, the error begins with ``where``."""
    if isinstance(value, dict):
        return {key: _as_json(below, f"{where}.{key}") for key, below in value.items()}
    if isinstance(value, list):
        # TOML 1.0 allows arrays of mixed types, but flux-core's parser implements an older version.
        if len({type(element) for element in value}) > 1:
            raise ConfigError(f"{where}: array type mismatch: all elements must have the same type")
        return [_as_json(element, where) for element in value]
    if isinstance(value, datetime):
        # flux-core ignores the time zone and refuses dates before 1970.
        if value.year >= 1970:
            return {"iso-8601-ts": f"{value:%Y-%m-%dT%H:%M:%SZ}"}
    elif isinstance(value, float):
        if abs(value) < float("inf"):
            return value
    elif isinstance(value, int):
        if -(2**63) <= value < 2**63:
            return value
    elif not isinstance(value, (date, time)):
        return value
    raise ConfigError(f"{where}: {_INVALID}")


def _parse_json(text: str) -> object:
    try:
        value: object = json.loads(text, parse_int=json_integer, parse_float=json_real, parse_constant=json_real)
    except json.JSONDecodeError as error:
        raise _ParserError(error.msg, error.lineno) from None
    except (ValueError, RecursionError) as error:
        raise _ParserError(str(error), 1) from None
    return value


def _set_key(config: Config, path: str, text: str) -> None:
    if not path:
        raise ConfigError("value must have a key in KEY=VAL")
    *tables, key = path.split(".")
    if not all(tables) or not key:
        raise ConfigError(f"setting {path}: {_INVALID}")
    try:
        value = _parse_json(text)
    except _ParserError:
        value = text
    table: object = config
    for depth, name in enumerate([*tables, ""]):
        if not isinstance(table, dict):
            # ``config`` is still unchanged here. This error cannot occur after the loop has added a table, because
            # everything below a new table is new, too.
            raise ConfigError(f"setting {path}: {'.'.join(tables[:depth])} is not a table")
        if depth == len(tables):
            table[key] = value
        else:
            table = table.setdefault(name, {})
