"""Flux's output formats: Python's format strings, with conversions and prefixes that Flux adds.

Conversions of times: ``!d`` (for strftime, with a width after ``::``), ``!D`` (ISO 8601), ``!F`` (Flux Standard
Duration), ``!H`` (H:MM:SS), ``!P`` (percent). A spec may end with ``h``, which shows empty values as ``-``, and with
``+``, which marks values that are cut off. Text before a field may end with ``?:``, which drops a field that is empty
for all items, ``+:``, which makes the field as wide as its widest value, or ``?+:``, which does both. A format
may begin with ``sort:KEY,-KEY``.

flux-core rebuilds a format from its parts without escaping their braces, once for each copy and once more to print.
This module does the same.
"""

from __future__ import annotations

import os
import re
import sys
import time
from collections import namedtuple
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from string import Formatter

from pytest_flux.embedded.commands.command import explain
from pytest_flux.embedded.commands.field_values import MISSING
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.duration import short_duration
from pytest_flux.protocol.limits import MAX_FIELD_WIDTH, check_limit
from pytest_flux.protocol.options import OptionExit

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Protocol

    class Item(Protocol):
        """An object that can be printed with a format, because it has named fields."""

        def field(self, name: str) -> Any:  # noqa: ANN401
            """Return the value of a field. Raises AttributeError."""


Formats = Mapping[str, tuple[str, str]]

_EPOCH = "1970-01-01T00:00:00"


def convert(value: Any, conversion: str) -> Any:  # noqa: ANN401
    """Apply a conversion such as ``!d`` to a value. Raises ValueError if it is unknown or does not fit the value."""
    if not conversion:
        return value
    if conversion in ("s", "r", "a"):
        return f"{{!{conversion}}}".format(value)
    if conversion not in _CONVERSIONS:
        raise ValueError(f"Unknown conversion specifier {conversion}")
    try:
        if conversion == "d":
            return Moment(0.0 if value == "" else value)
        return "" if str(value) == "" else _CONVERSIONS[conversion](value)
    except (TypeError, OverflowError, OSError) as error:
        # The field has the wrong type for the conversion, for example a name that is shown as a duration.
        raise ValueError(str(error)) from None


def is_empty(text: str) -> bool:
    """Return whether a text is what a format prints for an unset value."""
    return text in ("", "0s", "0.0", "0:00:00", _EPOCH) or text == _iso(0.0)


class Moment:
    """A time whose format spec is a strftime format, perhaps followed by ``::`` and a spec for the resulting text.

    The timestamp 0 means that the time is not set.
    """

    __slots__ = ("_local", "timestamp")

    def __init__(self, timestamp: float) -> None:
        self.timestamp = timestamp
        self._local = time.localtime(timestamp)

    def __format__(self, spec: str) -> str:
        form, colons, rest = spec.partition("::")
        text = time.strftime(form or "%Y-%m-%dT%H:%M:%S", self._local) if self.timestamp else ""
        if rest.endswith("h"):
            text, rest = text or "-", rest[:-1] + "s"
        return format(text, rest) if colons else text

    def __str__(self) -> str:
        return time.strftime("%Y-%m-%d %H:%M:%S", self._local) + _fraction(self.timestamp)


def _fraction(timestamp: float) -> str:
    micros = round((timestamp - int(timestamp)) * 1e6)
    return f".{micros:06}" if micros else ""


def _iso(timestamp: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(timestamp))


def _clock(seconds: float) -> str:
    if seconds in (float("inf"), float("-inf")) and site_environ.has(changes.INFINITE_HOURS):
        return "inf"
    # Round durations below one second up to 1, because ``0:00:00`` stands for an unset value.
    whole = 1 if 0 < seconds < 1 else round(seconds)
    days, rest = divmod(whole, 86400)
    text = f"{rest // 3600}:{rest // 60 % 60:02}:{rest % 60:02}"
    if not days:
        return text
    return f"{days} day{'s' if days != 1 else ''}, {text}"


def _percent(share: float) -> str:
    percent = share * 100
    return f"{percent:.2f}%" if 0 < percent < 1 else f"{percent:.3g}%"


_CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "d": Moment,
    "D": lambda value: _iso(value) if value else "",
    "F": short_duration,
    "H": _clock,
    "P": _percent,
}

_LONGEST = 20
"""The number of digits that are read of a number; longer numbers exceed every limit anyway."""
_PREFIXES = ("?+:", "?:", "+:")
_DIGITS = "0123456789"
_SPEC_PARTS = ("align", "rest", "width", "grouping", "precision", "type", "hyphen", "truncate")


class Field(namedtuple("Field", "text name spec conversion", defaults=("", "", ""))):
    """A part of a format: text, then a field; no field if ``name`` is empty."""

    __slots__ = ()
    text: str
    name: str
    spec: str
    conversion: str

    @property
    def prefix(self) -> str:
        """Return the field's prefix, which is at the end of the text before the field."""
        return next((prefix for prefix in _PREFIXES if self.text.endswith(prefix)), "")

    def __str__(self) -> str:
        if not self.name:
            return self.text
        conversion = f"!{self.conversion}" if self.conversion else ""
        spec = f":{self.spec}" if self.spec else ""
        return f"{self.text}{{{self.name}{conversion}{spec}}}"


def _parse(form: str, names: Container[str]) -> list[Field]:
    parts = [
        Field(text, name or "", spec or "", conversion or "")
        for text, name, spec, conversion in Formatter().parse(form)
    ]
    for part in parts:
        if part.name and part.name not in names:
            raise ValueError(f"Unknown format field: {part.name}")
        for size in ("width", "precision"):
            digits = _spec(part.spec)[size][:_LONGEST]
            check_limit(f"{size} of field {part.name}", int(digits or 0), MAX_FIELD_WIDTH)
    return parts


class Format:
    """A format string. ``headings`` has the allowed fields. Raises ValueError for other fields."""

    def __init__(self, text: str, headings: Mapping[str, str]) -> None:
        self.headings = headings
        self.sort_keys: list[tuple[str, bool]] = []
        if match := re.match(r"sort:([^{\s]+) ?", text):
            self.set_sort_keys(match[1])
            text = text[match.end() :]
        self.parts = _parse(text, headings)
        self._loses_braces = any("{" in part.text or "}" in part.text for part in self.parts)
        if self._loses_braces:
            explain(f"the output format {text!r} has doubled braces, which Flux rejects or prints differently")
        self._lacks_heading = False

    @property
    def fields(self) -> list[str]:
        """Return the names of all fields that the format uses."""
        return [
            *dict.fromkeys([*(part.name for part in self.parts if part.name), *(key for key, _ in self.sort_keys)])
        ]

    def set_sort_keys(self, text: str) -> None:
        """Sort by these fields, separated by commas; ``-`` means descending. Raises ValueError."""
        self.sort_keys = []
        for word in filter(None, (word.strip() for word in text.split(","))):
            name = word.removeprefix("-")
            if name not in self.headings:
                raise ValueError(f"Invalid sort key: {name}")
            self.sort_keys.append((name, word.startswith("-")))

    def without(self, names: Iterable[str], *, widths: bool = True) -> Format:
        """Return a copy without some fields. ``widths=False`` also removes automatic widths (``+:``)."""
        excluded = frozenset(names)
        parts = []
        for part in self.parts:
            if part.name in excluded:
                kept = part.text.strip()
                if kept and kept not in _PREFIXES:
                    parts.append(Field(part.text))
            elif not widths and part.text.endswith("+:"):
                parts.append(Field("", part.name, "", part.conversion))
            else:
                parts.append(part)
        return self._copy(parts)

    def _copy(self, parts: list[Field]) -> Format:
        copy = Format("", self.headings)
        parts = self._rebuilt(parts, is_copy=True)
        copy.parts = [part._replace(name=part.name.removeprefix("0.")) for part in parts]
        copy.sort_keys = self.sort_keys
        copy._lacks_heading = self._lacks_heading or copy.parts != parts
        copy._loses_braces = self._loses_braces
        return copy

    def _rebuilt(self, parts: list[Field], prefix: str = "", *, is_copy: bool = False) -> list[Field]:
        """The parts that flux-core gets when it parses them again, with ``prefix`` before each field's name.

        In a copy, a name may also start with ``0.``.
        """
        if not self._loses_braces:
            return parts
        text = "".join(str(part._replace(name=part.name and prefix + part.name)) for part in parts)
        names = {prefix + name for name in self.headings}
        if is_copy:
            names.update(f"0.{name}" for name in self.headings)
        try:
            parts = _parse(text, names)
        except ValueError as error:
            raise ValueError(f"{error}; flux-core does not keep doubled braces in a format") from None
        return [part._replace(name=part.name.removeprefix(prefix)) for part in parts]

    def fitted(self, items: Sequence[Item], *, header: bool = True) -> Format:
        """Return a copy for these items: the prefixes are applied, which removes some fields and widens others."""
        if not any(part.prefix for part in self.parts):
            return self
        parts = []
        for part in self.parts:
            if part.prefix:
                widest = max((_width(part, item) for item in items), default=0)
                if not widest and "?" in part.prefix:
                    continue
                if "+" in part.prefix:
                    heading = len(self.headings[part.name]) if header else 0
                    part = part._replace(spec=_widened(part.spec, max(widest, heading)))
            text = part.text
            for prefix in _PREFIXES:
                text = text.replace(prefix, "")
            parts.append(part._replace(text=text))
        return self._copy(parts)

    def header(self, width: int = -1) -> str:
        """Return the line with the headings; for ``width``, see :meth:`print`."""
        if self._lacks_heading:
            raise ValueError("flux-core has no heading for a field like {{0.name}}; use {name}")
        line = ""
        for part in self._rebuilt(self.parts):
            line += part.text
            if part.name:
                spec = _spec(part.spec)
                line += format(self.headings[part.name], spec["align"] + spec["width"])
        return _cut(line, width)

    def line(self, item: Item) -> str:
        """Return the line for an item. Raises ValueError if a format spec does not fit a value."""
        parts = self._rebuilt(self.parts, "0.")
        return "".join(part.text + (_show(part, item) if part.name else "") for part in parts)

    def sorted(self, items: Iterable[Item]) -> list[Item]:
        """Return the items in the order of the format's sort keys."""
        result = list(items)
        for key, reverse in reversed(self.sort_keys):
            result.sort(key=lambda item: sort_value(item.field(key)), reverse=reverse)
        return result

    def print(
        self,
        items: Sequence[Item],
        *,
        header: bool = True,
        width: int = -1,
        before: Callable[[Item], None] | None = None,
        after: Callable[[Item], None] | None = None,
    ) -> None:
        """Print a header, and a line for each item; blank lines are omitted.

        Lines are cut off at ``width``. 0 means the width of the terminal; a negative number means no limit.
        """
        fitted = self.fitted(items, header=header)
        if header:
            print(fitted.header(width))
        for item in self.sorted(items):
            line = fitted.line(item)
            if not line or line.isspace():
                continue
            if before is not None:
                before(item)
            print(_cut(line, width))
            if after is not None:
                after(item)


def sort_value(value: object) -> tuple[int, float, str]:
    """Return a sort key: unset values come first, then numbers (also as text), then missing ones and other text."""
    text = str(value)
    if value is MISSING:
        return (2, 0.0, "")
    if value is None or text in ("", "-"):
        return (0, 0.0, "")
    if isinstance(value, (int, float)):
        return (1, value, "")
    try:
        # Prefer int to float, which cannot represent all digits of an id.
        return (1, int(text) if text.isdecimal() else float(text), "")
    except ValueError:
        return (2, 0.0, text)


def _spec(spec: str) -> dict[str, str]:
    """Return the parts of a format spec. If it contains ``::``, as for times, parse only the text after ``::``."""
    _, colons, after = spec.partition("::")
    left = after if colons else spec

    def take(choices: str, most: int = 1) -> str:
        nonlocal left
        count = min(most, len(left) - len(left.lstrip(choices)))
        taken, left = left[:count], left[count:]
        return taken

    # Python's format specification, followed by Flux's suffixes "h" and "+".
    fill = take(left[0]) if left[1:2] in ("<", ">", "=", "^") else ""
    parts = [fill + take("<>=^"), take("- +") + take("z") + take("#") + take("0"), take(_DIGITS, len(left))]
    parts.append(take("_,"))
    dot, precision = take("."), take(_DIGITS, len(left))
    parts += [precision, take("bcdeEfFgGnosxX%"), take("h"), take("+")]
    if left or bool(dot) != bool(precision):
        return dict.fromkeys(_SPEC_PARTS, "")
    return dict(zip(_SPEC_PARTS, parts, strict=True))


def _widened(spec: str, width: int) -> str:
    parts = _spec(spec)
    width = max(width, int(parts["width"] or 0))
    precision = parts["precision"]
    if precision and parts["type"] in ("", "s"):
        precision = str(max(int(precision), width))
    dotted = f".{precision}" if precision else ""
    ends = parts["type"] + parts["hyphen"] + parts["truncate"]
    return f"{parts['align']}{parts['rest']}{width}{parts['grouping']}{dotted}{ends}"


def _width(part: Field, item: Item) -> int:
    text = format(convert(item.field(part.name), part.conversion))
    return 0 if is_empty(text) else len(text)


def _show(part: Field, item: Item) -> str:
    value, spec = convert(item.field(part.name), part.conversion), part.spec
    truncate = spec.endswith("+")
    if truncate:
        spec = spec[:-1]
    if spec.endswith("h") and not isinstance(value, Moment):
        value = "-" if is_empty(str(value)) else str(value)
        spec = spec[:-1] + "s"
    text = format(value, spec)
    return text[:-1] + "+" if truncate and len(text) < len(str(value)) else text


def _cut(line: str, width: int) -> str:
    if width == 0:
        try:
            width = os.get_terminal_size(sys.stdout.fileno()).columns
        except OSError:
            return line
    return line[: width - 1] + "+" if 0 < width < len(line) else line


# Output formats by name: built in, or from files in ``$XDG_CONFIG_HOME/flux`` and the system's directories.


def find_format(text: str, builtin: Formats, tool: str, table: str = "") -> str:
    """Return the format for the argument of ``-o``, which is a format or the name of one.

    ``builtin`` contains the descriptions and formats by name. ``tool`` is the name of the configuration file,
    ``table`` the name of the table in it. The argument "help" lists all formats, and "get-config=NAME" prints the
    format NAME; both end the command (OptionExit). Raises ValueError.
    """
    if "{" in text:
        return text
    formats = {name: {"description": about, "format": form} for name, (about, form) in builtin.items()}
    formats.update(_configured(builtin, tool, table))
    if text == "help":
        print(f"\nConfigured {tool} output formats:\n")
        for name, entry in formats.items():
            print(f"  {name:<12} {entry['description']}" if "description" in entry else f"  {name:<12}")
        raise OptionExit(0, "")
    if text.startswith("get-config="):
        _show_named(text.partition("=")[2], formats, table)
        raise OptionExit(0, "")
    if text == "default":
        variable = f"{tool}{'-' + table if table else ''}".upper().replace("-", "_") + "_FORMAT_DEFAULT"
        text = os.environ.get(variable, text)
        if "{" in text:
            return text
    if text not in formats:
        meant = re.sub(r"\w+", r"{\g<0>}", text)
        raise ValueError(f"--format: No such format {text} (Did you mean '{meant}'?)")
    return formats[text]["format"]


def _show_named(name: str, formats: Mapping[str, Mapping[str, str]], table: str) -> None:
    if name not in formats:
        raise ValueError(f"--format: No such format {name}")
    print(f"[{table}.formats.{name}]" if table else f"[formats.{name}]")
    if "description" in formats[name]:
        print(f'description = "{formats[name]["description"]}"')
    print(f'format = "{formats[name]["format"]}"')


_TABLES: Mapping[str, Mapping[str, tuple[str, ...]]] = {
    "flux-queue": {"list": ("formats",)},
    "flux-resource": {"status": ("formats",), "list": ("formats", "hidden-queues"), "drain": ("formats",)},
}
"""For tools whose configuration file has several tables: the allowed keys of each table."""


def _check_keys(path: str, config: Mapping[str, Any], tool: str) -> None:
    tables: Mapping[str, tuple[str, ...]] = _TABLES.get(tool, {"formats": ()})
    for key, value in config.items():
        if key not in tables:
            raise ValueError(f"{path}: invalid key {key}")
        if tool in _TABLES and isinstance(value, dict):
            for name in value:
                if name not in tables[key]:
                    raise ValueError(f"{path}: invalid key {key}.{name}")


def _configured(builtin: Formats, tool: str, table: str) -> dict[str, dict[str, str]]:
    found: dict[str, dict[str, str]] = {}
    for path in _files(tool):
        config = load_file(path)
        _check_keys(path, config, tool)
        if table:
            config = config.get(table, {})
        formats = config.get("formats", {})
        if not isinstance(formats, dict):
            raise ValueError(f"{path}: the 'formats' key must be a mapping")  # noqa: TRY004
        for name, entry in formats.items():
            if name in builtin:
                raise ValueError(f"{path}: override of builtin format '{name}' not permitted")
            if not isinstance(entry, dict):
                raise ValueError(f"{path}: 'formats.{name}' must be a mapping")  # noqa: TRY004
            if "format" not in entry:
                raise ValueError(f"{path}: formats.{name}: required key 'format' missing")
            if not isinstance(entry["format"], str):
                raise ValueError(f"{path}: formats.{name}: 'format' key must be a string")  # noqa: TRY004
            found[name] = {**found.get(name, {}), **entry}
    return found


def hidden_queues(tool: str, table: str) -> frozenset[str]:
    """Return the queues in ``hidden-queues`` of the configuration files. Raises ValueError."""
    hidden: frozenset[str] = frozenset()
    for path in _files(tool):
        names = load_file(path).get(table, {}).get("hidden-queues", ())
        if not isinstance(names, (list, tuple)) or not all(isinstance(name, str) for name in names):
            raise ValueError(f"{path}: {table}.hidden-queues must be a list of strings")
        hidden = frozenset(names) or hidden
    return hidden


def _files(tool: str) -> Iterator[str]:
    """Yield the existing configuration files. The user's own come last, because later files override earlier ones."""
    for place in reversed(config_places()):
        for suffix in (".json", ".yaml", ".toml"):
            path = os.path.join(place, "flux", tool + suffix)
            if os.path.exists(path):
                yield path


def config_places() -> list[str]:
    """Return the configuration directories, the user's own first (XDG Base Directory)."""
    own = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    return [own, *(os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")]


def load_file(path: str) -> dict[str, Any]:
    """Return the object in a JSON, YAML or TOML file. Raises OSError, ValueError."""
    from pytest_flux.embedded.text_file import parse_json, read_text

    text = read_text(path)
    if path.endswith(".json"):
        config = parse_json(text, path)
    else:
        try:
            config = _load_yaml(text) if path.endswith(".yaml") else load_toml(text)
        except ValueError as error:
            raise ValueError(f"{path}: {error}") from None
    if config and not isinstance(config, dict):
        raise ValueError(f"{path}: expected an object with keys, got {type(config).__name__}")
    return config or {}


def _load_yaml(text: str) -> Any:  # noqa: ANN401 - YAML
    try:
        import yaml
    except ImportError:
        raise ValueError("YAML is read by pyyaml, which is not installed: pip install pyyaml") from None
    try:
        return yaml.safe_load(text)
    except yaml.YAMLError as error:
        raise ValueError(str(error)) from None


def load_toml(text: str) -> dict[str, Any]:
    """Return the object in a TOML document. Raises ValueError."""
    import tomli

    return tomli.loads(text)
