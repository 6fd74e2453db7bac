"""The kinds of values that settings have.

A value arrives as the text of an option or ini key (``parse``), as a TOML array (``parse_array``), or as a Python
keyword (``check``). These methods raise ValueError with what they expected; their callers add the name and the value.
"""

# Values have any type, the base class documents the methods, and every invalid value is a ValueError.
# ruff: noqa: ANN401, D102, TRY004

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any


class Kind:
    """The base class, which accepts any text."""

    annotation = "str"
    """The type of the keyword, for ``generated.py``."""
    checked_annotation = ""
    """The type that ``check`` returns, if that is narrower."""
    metavar = ""
    argparse: Mapping[str, Any] = {}
    """Further arguments of ``parser.addoption()``."""
    ini_type = "string"
    is_repeatable = False
    """Whether the lines of the ini key and all uses of the option are combined."""
    can_parametrize = True

    def __init__(self, metavar: str = "") -> None:
        self.metavar = metavar or self.metavar

    def parse(self, text: Any) -> Any:
        """Convert the value of an option or ini key. TOML files and conftests may give other types than str."""
        return str(text)

    def parse_array(self, words: list[str]) -> Any:
        """Convert a TOML array, or the entries of a repeatable option."""
        raise ValueError("expected a single value, not an array")

    def check(self, value: Any) -> Any:
        """Return the value of a keyword in its normal form."""
        return value

    def parametrizes(self, value: object) -> bool:
        """Whether the value of a keyword is a list of alternatives, with each of which the test runs once."""
        return self.can_parametrize and isinstance(value, list)

    def quote(self, name: str, value: object) -> str:
        """The start of an error about a keyword."""
        return f"{name}={value!r}"


class Text(Kind):
    """A string, which the code that uses it interprets, possibly as a path."""

    def check(self, value: Any) -> Any:
        if hasattr(value, "__fspath__"):
            return value.__fspath__()
        return value


class OptionalText(Kind):
    """The argument of an option that can also be given alone, and then means ``alone``."""

    def __init__(self, metavar: str, alone: str) -> None:
        super().__init__(metavar)
        self.argparse = {"nargs": "?", "const": alone}


class Flag(Kind):
    """True or False."""

    annotation = ini_type = "bool"
    argparse: Mapping[str, Any] = {"action": "store_true"}

    def parse(self, text: Any) -> bool:
        word = str(text).lower()
        if word in ("1", "true", "yes", "on"):
            return True
        if word in ("0", "false", "no", "off"):
            return False
        raise ValueError("expected true or false")

    def check(self, value: Any) -> bool:
        if not isinstance(value, bool):
            raise ValueError("expected True or False")
        return value


class Switch(Flag):
    """A flag that is on by default, so its option takes a value."""

    metavar = "true|false"
    argparse: Mapping[str, Any] = {}


class Truth(Flag):
    """Any object, of which only the truth value matters."""

    def check(self, value: Any) -> bool:
        return bool(value)


class Count(Kind):
    """An integer of at least ``minimum``, and at most ``maximum`` if that is given."""

    annotation = ini_type = "int"
    metavar = "N"

    def __init__(self, minimum: int = 0, maximum: int | None = None) -> None:
        self.minimum = minimum
        self.maximum = maximum

    def parse(self, text: Any) -> int:
        try:
            number = int(text)
        except TypeError, ValueError, OverflowError:
            raise ValueError("expected a number") from None
        if number < 0:
            raise ValueError(f"expected a number >= {self.minimum}")
        return number

    def check(self, value: Any) -> int:
        if type(value) is not int or value < self.minimum:
            raise ValueError(f"expected an integer >= {self.minimum}")
        if self.maximum is not None and value > self.maximum:
            raise ValueError(f"expected an integer <= {self.maximum}")
        return value


class Seconds(Kind):
    """A duration."""

    annotation = "Timeout"
    checked_annotation = ini_type = "float"
    metavar = "SECONDS"

    def parse(self, text: Any) -> float:
        from pytest_flux.client.timeouts import to_seconds

        try:
            return float(to_seconds(text))
        except TypeError, ValueError:
            raise ValueError("expected seconds, or a duration such as 90s") from None

    def check(self, value: Any) -> float:
        from pytest_flux.client.timeouts import suggest_duration, to_seconds

        with suppress(TypeError, ValueError):
            if not isinstance(value, bool) and (seconds := to_seconds(value)) >= 0:
                return seconds
        raise ValueError(f"expected seconds, a duration such as '90s', or a timedelta{suggest_duration(value)}")


class TimeLimit(Seconds):
    """A duration, or None for no limit, which becomes 0."""

    annotation = "Timeout | None"
    can_parametrize = False

    def check(self, value: Any) -> float:
        return 0.0 if value is None else super().check(value)


class Choice(Kind):
    """One of a few words. With ``may_be_empty``, an empty value cancels the choice of another source."""

    def __init__(self, *choices: str, metavar: str = "", may_be_empty: bool = False) -> None:
        super().__init__(metavar or "|".join(choices))
        self.choices = choices
        self.may_be_empty = may_be_empty
        self.annotation = f"Literal{list(choices)}".replace("'", '"')

    def parse(self, text: Any) -> Any:
        if not self._accepts(text):
            raise ValueError(f"valid values: {', '.join(self.choices)}")
        return text

    def check(self, value: Any) -> Any:
        if not self._accepts(value):
            from pytest_flux.client.hints import nearest

            raise ValueError(nearest(str(value), self.choices))
        return value

    def _accepts(self, value: object) -> bool:
        return value in self.choices or (self.may_be_empty and not value)


# -- command lines and other sequences of words


def split_words(value: str | Sequence[str]) -> tuple[str, ...]:
    """The words in a value of the kind :class:`Words`."""
    return tuple(value.split(",")) if isinstance(value, str) and value else tuple(value)


class Words(Kind):
    """A command line, as a sequence or a comma-separated string. A path object is one word."""

    annotation = "Path | Sequence[Path]"
    checked_annotation = "str | Sequence[str]"

    def parse(self, text: Any) -> str:
        return _join_with_commas(str(text))

    def parse_array(self, words: list[str]) -> tuple[str, ...]:
        return tuple(words)

    def check(self, value: Any) -> Any:
        from pytest_flux.system.unpatched import os

        if hasattr(value, "__fspath__"):
            return (os.fsdecode(value),)
        # An iterator can be read only once. Settings makes a list of it, and checks that.
        if isinstance(value, Iterator) or (isinstance(value, Sequence) and _are_strings(value)):
            return value
        try:
            return tuple(map(os.fsdecode, value))
        except TypeError:
            raise ValueError("expected a sequence of words or a comma-separated string") from None


class BrokerOptions(Words):
    """Options of a broker. A list of strings is one command line."""

    annotation = "str | Sequence[str]"

    def check(self, value: Any) -> Any:
        if not isinstance(value, Sequence):
            raise ValueError("expected a sequence of options or a comma-separated string")
        words = split_words(value)
        # A broker would take any other first word for its initial program.
        if words and not (_are_strings(words) and words[0].startswith("-")):
            raise ValueError("expected options, such as '-Stbon.topo=kary:1'")
        return value

    def parametrizes(self, value: object) -> bool:
        return isinstance(value, list) and not _are_strings(value)


class CommaSeparated(Kind):
    """Several names in one string."""

    def parse(self, text: Any) -> str:
        return _join_with_commas(str(text))

    def parse_array(self, words: list[str]) -> str:
        return ",".join(words)


class ShellWords(Kind):
    """Arguments in one string, quoted as for a shell."""

    def parse_array(self, words: list[str]) -> str:
        return shlex.join(words)


def _join_with_commas(text: str) -> str:
    """Remove the spaces around commas. A line break also separates words, as it does in a list of paths."""
    return re.sub(r"\s*,\s*|\s*\n\s*", ",", text.strip())


def _are_strings(values: Iterable[object]) -> bool:
    return all(isinstance(each, str) for each in values)


# -- Flux's own notations


class Hostlist(Kind):
    """Host names (RFC 29)."""

    def check(self, value: Any) -> str:
        from pytest_flux.launcher.spec import LaunchError, hostnames

        if not isinstance(value, str):
            raise ValueError("expected a hostlist such as 'node[1-4]', or None")
        try:
            hostnames(value)
        except LaunchError as error:
            raise ValueError(str(error)) from None
        return value


class Clique(Kind):
    """The name of a PMI clique, or a task map (RFC 34)."""

    metavar = "single|per-broker|none|TASKMAP"

    def check(self, value: Any) -> str:
        from pytest_flux.launcher.spec import PMI_CLIQUES, LaunchError, check_clique

        if isinstance(value, str):
            with suppress(LaunchError):
                check_clique(value)
                return value
        raise ValueError(f"expected {', '.join(PMI_CLIQUES)} or a task map such as '[[0,2,1,1]]'")


# -- repeatable options


class Repeatable(Kind):
    """An option that can be given several times. ``parse`` checks one entry, and ``parse_array`` combines all."""

    argparse: Mapping[str, Any] = {"action": "append"}
    ini_type = "linelist"
    is_repeatable = True


def merge_tables(inherited: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``inherited`` with the keys of ``given``, at every depth. A key whose value is None is removed."""
    merged = dict(inherited)
    for name, value in given.items():
        if value is None:
            merged.pop(name, None)
        elif isinstance(value, Mapping):
            below = merged.get(name)
            merged[name] = merge_tables(below if isinstance(below, Mapping) else {}, value)
        else:
            merged[name] = value
    return merged


class Table(Repeatable):
    """Values by name. None stands for no value, so that a keyword can remove a key that it would inherit."""

    annotation = "Mapping[str, object]"
    metavar = "NAME=VALUE"

    def parse(self, text: Any) -> tuple[str, str]:
        name, equals, value = text.partition("=")
        if not equals or not name.strip():
            raise ValueError("expected NAME=VALUE")
        return name.strip(), value.strip()

    def parse_array(self, words: list[str]) -> dict[str, Any]:
        return dict(map(self.parse, words))

    def check(self, value: Any) -> Any:
        if not isinstance(value, Mapping):
            raise ValueError("expected a mapping")
        return merge_tables({}, value)


class Configuration(Table):
    """A broker's nested tables. In an option, names are dotted, and a value is JSON or else text."""

    annotation = "Mapping[str, Any]"
    metavar = "TABLE.NAME=VALUE"

    def parse_array(self, words: list[str]) -> dict[str, Any]:
        # Every pytest run imports this module, even if the project has its own `json`.
        import json

        table: dict[str, Any] = {}
        for key, value in super().parse_array(words).items():
            *parents, last = key.split(".")
            inner = table
            for parent in parents:
                inner = inner.setdefault(parent, {})
                if not isinstance(inner, dict):
                    raise ValueError(f"{key!r}: {parent!r} is a value, not a table")
            try:
                inner[last] = json.loads(value)
            except ValueError:
                inner[last] = value
        return table

    def check(self, value: Any) -> Any:
        from pytest_flux.protocol.config_names import find_mistake

        table = super().check(value)
        if mistake := find_mistake(table):
            raise ValueError(mistake)
        return table

    def quote(self, name: str, value: object) -> str:
        # The tables can be long, and the error names the wrong key.
        return name if isinstance(value, Mapping) else super().quote(name, value)


class Filters(Repeatable):
    """Filters of findings. The normal form is a tuple of ``ACTION`` and ``ACTION:CODE``."""

    annotation = "str | Sequence[str]"
    metavar = "ACTION[:CODE]"
    can_parametrize = False
    _ACTIONS = ("error", "ignore", "default")

    def parse(self, text: Any) -> tuple[str, ...]:
        return tuple(map(self._parse_filter, text.split(",")))

    def parse_array(self, words: list[str]) -> tuple[str, ...]:
        return tuple(each for word in words for each in self.parse(word))

    def check(self, value: Any) -> tuple[str, ...]:
        words = list(value) if isinstance(value, (list, tuple)) else [value]
        if not _are_strings(words):
            raise ValueError("expected a filter such as 'ignore:leaked-state', or a list of filters")
        return self.parse_array(words)

    def _parse_filter(self, text: str) -> str:
        from pytest_flux.client.hints import nearest
        from pytest_flux.findings.codes import CODES, OF_FAILURES

        action, colon, code = (part.strip() for part in text.partition(":"))
        if action not in self._ACTIONS:
            raise ValueError(f"expected ACTION or ACTION:CODE; valid actions: {', '.join(self._ACTIONS)}")
        if colon and code not in CODES:
            raise ValueError(f"unknown code {code!r}; {nearest(code, CODES)}")
        if action == "error" and code in OF_FAILURES:
            raise ValueError(f"{code!r} only explains a test that has failed or is stuck; remove error:{code}")
        return action + colon + code
