"""`flux config`: show and change the broker's configuration, and show built-in values."""

from __future__ import annotations

import errno
import json
import os
import re
from collections.abc import Callable
from math import isfinite
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.commands.argument_values import set_dotted
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining
from pytest_flux.embedded.text_file import read_stdin
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.json_value import compact, value_at
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

GET_OPTIONS = (
    Option(
        "config-path",
        "c",
        "PATH|system|security|imp",
        usage="Read this file or directory (or one in /etc/flux) instead of querying the broker",
    ),
    Option(
        "type",
        "t",
        "TYPE",
        usage="Required type: string, integer, real, boolean, object, array, fsd, fsd-integer, fsd-real "
        "(the last two print seconds), or any",
    ),
    Option("quiet", "q", usage="Suppress the error if the value is not set"),
    Option("default", "d", "VAL", usage="Print this if the value is not set"),
)

_TYPES: dict[str, tuple[type, ...]] = {
    "object": (dict,),
    "array": (list,),
    "string": (str,),
    "integer": (int,),
    "real": (float,),
    "boolean": (bool,),
    "any": (),
    "fsd": (str,),
    "fsd-integer": (str,),
    "fsd-real": (str,),
}


def get(options: Options, context: Context) -> int:
    """Print one value of the configuration, or all of it."""
    kind = (options.get("type", "any") or "").lower()
    path = options.get("config-path")
    config = _fetch(context) if path is None else _load(path)
    if kind not in _TYPES:
        raise CommandError(f"Unknown type: {options.get('type')}")
    if not options.arguments:
        print(format_value(config, kind, "value"))
        return 0
    name = options.arguments[0]
    try:
        value = find_value(config, name)
    except LookupError:
        default = options.get("default")
        if default is not None:
            print(default)
            return 0
        if options.has("quiet"):
            return 1
        raise CommandError(f"{name} is not set") from None
    print(format_value(value, kind, name))
    return 0


def _fetch(context: Context) -> dict[str, Any]:
    with context.open() as flux, explaining("Error fetching config object"):
        return flux.rpc("config.get").get()


def find_value(config: dict[str, Any], name: str) -> object:
    """Return the value with a dotted name. Raises LookupError, and CommandError if a part of the name is empty."""
    value: object = config
    for key in name.split("."):
        if not key:
            raise CommandError(f"{name}: {os.strerror(errno.EINVAL)}")
        tables = value if isinstance(value, dict) else {}
        value = tables[key]
    return value


def format_value(value: object, kind: str, name: str) -> str:
    """Format a value: a string unchanged, any other value as JSON. Raises CommandError.

    If ``kind`` is "fsd-real" or "fsd-integer", durations are converted to seconds.
    """
    if not _has_type(value, kind):
        raise CommandError(f"{name} does not have the requested type")
    if not isinstance(value, str):
        return compact(value)
    if kind == "fsd-integer":
        if (seconds := parse_duration(value)) == float("inf"):
            raise CommandError(f"{name} is {value!r}, which is not an integer: use --type=fsd-real")
        return str(int(seconds))
    return f"{parse_duration(value):f}" if kind == "fsd-real" else value


def _has_type(value: object, kind: str) -> bool:
    if kind == "any":
        return True
    if not isinstance(value, _TYPES[kind]) or (isinstance(value, bool) and kind != "boolean"):
        return False
    if kind.startswith("fsd") and isinstance(value, str):
        try:
            parse_duration(value)
        except ValueError:
            return False
    return True


def _load(path: str) -> dict[str, Any]:
    from pytest_flux.embedded.broker.core.config import ConfigError, load_config

    try:
        return load_config(f"/etc/flux/{path}/conf.d" if path in ("system", "security", "imp") else path)
    except ConfigError as error:
        # Remove the prefix: in flux-core, only the broker's messages have it, not those of this command.
        raise CommandError(str(error).removeprefix("Config file error: ")) from None


_NOT_UPDATED = "Error updating config object"

SET_OPTIONS = (
    Option(
        "type",
        "t",
        "TYPE",
        usage="Type: string, integer, real, boolean, object, array or fsd (default: unchanged)",
    ),
)


def _parse_object(text: str, kind: type) -> object:
    value = json.loads(text)
    if not isinstance(value, kind):
        raise ValueError  # noqa: TRY004, an error of the user
    return value


def _parse_string(text: str) -> object:
    return _parse_object(text, str) if text.startswith('"') else text


def _parse_fsd(text: str) -> object:
    parse_duration(text)
    return _parse_string(text)


# Accept the numbers that strtod() and strtoll() accept. Python would also accept 1_000, 0b1 and trailing blanks.
# flux-core reads '' as 0; here it is an error.


def _parse_real(text: str) -> object:
    value = float.fromhex(text) if "x" in text.lower() else float(text)
    if "_" in text or text != text.rstrip() or not isfinite(value):
        raise ValueError
    return value


def _parse_integer(text: str) -> object:
    found = re.fullmatch(r"(?ai)\s*([+-]?)(0x[0-9a-f]+|0[0-7]*|[1-9][0-9]*)", text)
    if found is None:
        raise ValueError
    sign, digits = found.groups()
    if digits.startswith(("0x", "0X")):
        base = 16
    elif digits.startswith("0"):
        base = 8
    else:
        base = 10
    value = int(sign + digits, base)
    if not -(2**63) <= value < 2**63:
        raise ValueError
    return value


_PARSERS: dict[str, tuple[Callable[[str], object], str]] = {
    "boolean": (lambda text: text[:1] not in ("0", "f", "F", ""), ""),
    "real": (_parse_real, "real value"),
    "integer": (_parse_integer, "integer value"),
    "object": (lambda text: _parse_object(text, dict), "json object"),
    "array": (lambda text: _parse_object(text, list), "json array"),
    "string": (_parse_string, "string"),
    "fsd": (_parse_fsd, "Flux Standard Duration"),
}
"""A parser for each type of value, and the name of the type in error messages."""


def parse_value(text: str, kind: str) -> object:
    """Parse a value of the type ``kind``. Raises CommandError."""
    if kind not in _PARSERS:
        raise CommandError(_NOT_UPDATED)
    parse, what = _PARSERS[kind]
    try:
        return parse(text)
    except ValueError, OverflowError:
        raise CommandError(f"Error parsing {what}") from None


def _type_of(value: object) -> str:
    """Return the name of a value's type."""
    return next((name for name, kinds in _TYPES.items() if type(value) in kinds), "any")


def set_value(options: Options, context: Context) -> int:
    """Change one value of the broker's configuration."""
    name, text = options.arguments
    kind = (options.get("type") or "").lower()
    if options.has("type"):
        if kind not in _TYPES:
            raise CommandError(f"Unknown type: {options.get('type')}")
        if kind in ("fsd-integer", "fsd-real"):
            raise CommandError(f"Invalid type for the set subcommand: {kind}")
    config = _fetch(context)
    if not kind:
        try:
            kind = _type_of(find_value(config, name))
        except LookupError, CommandError:
            raise CommandError("Type is unknown, please specify --type") from None
    value = parse_value(text, kind)
    if "" in name.split("."):
        raise CommandError(_NOT_UPDATED)
    set_dotted(config, name, value, _NOT_UPDATED)
    return _update(config, context)


def unset_value(options: Options, context: Context) -> int:
    """Remove one value from the broker's configuration."""
    name = options.arguments[0]
    config = _fetch(context)
    *tables, last = name.split(".")
    if "" in (*tables, last):
        raise CommandError(f"Error deleting {name} from config object: {os.strerror(errno.EINVAL)}")
    table = value_at(config, *tables)
    if isinstance(table, dict):
        table.pop(last, None)
    return _update(config, context)


def _update(config: dict[str, Any], context: Context, error_message: str = _NOT_UPDATED) -> int:
    with context.open() as flux, explaining(error_message):
        flux.rpc("config.load", config).get()
    return 0


def load(options: Options, context: Context) -> int:
    """Replace the broker's configuration with that from a file, a directory or stdin."""
    if options.arguments:
        try:
            config = _load(options.arguments[0])
        except CommandError as error:
            raise CommandError(f"Error parsing config: {error}") from None
    else:
        config = _read_stdin()
    return _update(config, context, "load")


def _read_stdin() -> dict[str, Any]:
    """Return the JSON or TOML object on stdin. Raises CommandError."""
    from pytest_flux.embedded.commands.format import load_toml

    text = read_stdin()
    try:
        value = json.loads(text)
    except ValueError:
        value = None
    if isinstance(value, dict):
        return value
    if isinstance(value, list):
        raise CommandError("error constructing config.load RPC: Invalid argument")
    try:
        table = load_toml(text)
        try:
            compact(table)
        except TypeError:
            # JSON has no dates: convert them as those of a file.
            from pytest_flux.embedded.broker.core.config import parse_toml

            return parse_toml(text, "stdin")
    except ValueError as error:
        raise CommandError(f"TOML parse error: {error}") from None
    return table


_BUILTIN_LACKING = frozenset(
    (
        "shell_path shell_pluginpath shell_initrc jobtap_pluginpath upmi_pluginpath pmi_library_path no_docs_path "
        "lua_cpath_add lua_path_add python_wrapper"
    ).split()
)
"""Built-in names of flux-core that have no value in embedded instances, which do not need them."""


def builtin(options: Options, context: Context) -> int:
    """Print a built-in value."""
    from pytest_flux.embedded.broker.core.defaults import BUILTIN
    from pytest_flux.embedded.commands.bindings_links import bindings_directory

    name = options.arguments[0]
    if name in _BUILTIN_LACKING:
        raise CommandError(f"{name} is a part of flux-core that embedded instances do not have")
    if name not in BUILTIN:
        raise CommandError(f"{name} is invalid")
    print(bindings_directory() if name == "python_path" else BUILTIN[name])
    return 0


def reload(options: Options, context: Context) -> int:
    """Make the broker read its configuration files again."""
    with context.open() as flux:
        if options.has("follower-noop") and flux.rank > 0:
            return 0
        with explaining("reload"):
            flux.rpc("config.reload").get()
    return 0


COMMANDS = (
    Command(
        "flux config",
        summary="Query or change the broker's configuration",
        subcommands=(
            Command(
                "flux config load",
                load,
                nargs=(0, 1),
                usage="[PATH]",
                summary="Load a new configuration from PATH or stdin",
            ),
            Command(
                "flux config reload",
                reload,
                nargs=0,
                summary="Reload the configuration files",
                options=(Option("follower-noop", usage="Do nothing unless on rank 0"),),
            ),
            Command(
                "flux config get",
                get,
                nargs=(0, 1),
                usage="[OPTIONS] [NAME]",
                summary="Print the configuration, or one value of it",
                options=GET_OPTIONS,
            ),
            Command(
                "flux config set",
                set_value,
                nargs=2,
                usage="[OPTIONS] NAME VALUE",
                summary="Change one value",
                options=SET_OPTIONS,
            ),
            Command("flux config unset", unset_value, nargs=1, usage="NAME", summary="Remove one value"),
            Command(
                "flux config builtin",
                builtin,
                nargs=1,
                usage="NAME",
                summary="Print a built-in path",
                options=(
                    Option("intree", usage="For compatibility with flux-core"),
                    Option("installed", usage="For compatibility with flux-core"),
                ),
            ),
        ),
    ),
)
