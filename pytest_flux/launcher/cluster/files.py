"""Find and parse the files that describe a site, and remember where each key came from."""

from __future__ import annotations

import json
import re
from bisect import bisect_left
from itertools import islice

from pytest_flux.embedded.broker.core.config import ConfigError, parse_toml
from pytest_flux.launcher.cluster.account_rows import has_account_rows, tables_of_rows
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.config_tables import overlaid
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_CONFIG_DEPTH, MAX_CONFIG_FILE, MAX_SITE_DOCUMENTS
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.protocol.text import decode_text, find_look_alike
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from typing import Any

Key = tuple[str | int, ...]
"""The path to a value: names of tables and indexes of arrays."""

_LONGEST_VALUE = 50
"""Lines that the search for a bad value reads beyond a cut."""


class Document(NamedTuple):
    """One TOML file or JSON object. ``text`` starts in line ``line`` of the file."""

    path: str
    line: int
    text: str
    is_json: bool
    value: dict[str, Any]

    @property
    def is_resource_set(self) -> bool:
        """Whether this is an R (RFC 20) rather than a configuration."""
        return "execution" in self.value

    @property
    def is_rows(self) -> bool:
        """Whether ``text`` is an array that `flux account` printed. ``value`` then has a table for each row."""
        return self.is_json and self.text.startswith("[")


class Site:
    """The merged configuration of a site, and its R if that was given separately."""

    def __init__(self, name: str, documents: Sequence[Document]) -> None:
        self.name = name
        self.documents = [document for document in documents if not document.is_resource_set]
        self.config: dict[str, Any] = {}
        for document in self.documents:
            self.config = overlaid(self.config, document.value)
        sets = [document for document in documents if document.is_resource_set]
        if len(sets) > 1:
            raise LaunchError(f"{sets[1].path}:{sets[1].line}: expected one resource set, but {sets[0].path} has one")
        self.resource_set = sets[0] if sets else None

    def defining(self, key: Key) -> Document | None:
        """The document whose value for a key counts, which is the last one that has the key."""
        return next((document for document in reversed(self.documents) if has_key(document.value, key)), None)


def has_key(value: Any, key: Key) -> bool:  # noqa: ANN401 - JSON
    """Whether a parsed document contains a key."""
    try:
        for part in key:
            value = value[part]
    except (LookupError, TypeError):
        return False
    return True


def read_site(paths: Sequence[str]) -> Site:
    """Read files and directories. Later files override earlier ones, as in a ``conf.d``. Raises LaunchError."""
    files = [file for path in paths for file in (_files_in(path) if os.path.isdir(path) else [path])]
    return Site(
        ", ".join(paths), _collect_within_limits(document for file in files for document in read_documents(file))
    )


def _collect_within_limits(documents: Iterable[Document]) -> list[Document]:
    """Collect documents. Raises LaunchError if there are too many to merge, or one is too deep to copy."""
    collected: list[Document] = []
    for document in documents:
        where = f"{document.path}:{document.line}"
        if len(collected) == MAX_SITE_DOCUMENTS:
            raise LaunchError(f"{where}: a site may have at most {MAX_SITE_DOCUMENTS} files and JSON values")
        for name, value in document.value.items():
            if _is_too_deep(value):
                raise LaunchError(f"{where}: {name[:80]} has more than {MAX_CONFIG_DEPTH} levels of nesting")
        collected.append(document)
    return collected


def _is_too_deep(value: object) -> bool:
    level = [value]
    for _ in range(MAX_CONFIG_DEPTH):
        containers = [
            item.values() if isinstance(item, dict) else item for item in level if isinstance(item, dict | list)
        ]
        level = [item for container in containers for item in container]
        if not level:
            break
    return any(isinstance(item, dict | list) for item in level)


def _files_in(directory: str) -> list[str]:
    """The TOML files of a ``conf.d``, and saved banks; or else the saved output of commands: ``*.json`` and ``R``."""
    try:
        names = sorted(name for name in os.listdir(directory) if not name.startswith("."))
    except OSError as error:
        raise LaunchError(f"{directory}: {error.strerror}") from None
    paths = [os.path.join(directory, name) for name in names]
    banks = [path for path in paths if path.endswith(".json") and has_account_rows(path)]
    if "conf.d" in names:
        return banks + _files_in(os.path.join(directory, "conf.d"))
    if chosen := [path for path in paths if path.endswith(".toml")]:
        return banks + chosen
    if chosen := [path for path in paths if path.endswith((".json", "/R"))]:
        return chosen
    raise LaunchError(f"{directory}: expected *.toml files, or *.json files with the output of flux config get")


def read_documents(path: str) -> list[Document]:
    """Parse a file as TOML or as a series of JSON values, whatever its name. Raises LaunchError."""
    try:
        with open(path, "rb") as file:
            data = file.read(MAX_CONFIG_FILE + 1)
        if len(data) > MAX_CONFIG_FILE:
            raise LaunchError(f"{path}: the file is larger than the limit of {MAX_CONFIG_FILE} bytes")
        text = decode_text(data, path)
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    except ProtocolError as error:
        raise LaunchError(str(error)) from None
    if re.match(r"\s*(\[\s*)?\{", text) or path.endswith(".json"):
        return list(islice(_json_documents(path, text), MAX_SITE_DOCUMENTS + 1))
    try:
        return [Document(path, 1, text, False, parse_toml(text, path))]
    except ConfigError as error:
        found = re.match(rf"{re.escape(path)}:(\d+):", str(error))
        if found:
            raise LaunchError(f"{error}{_quote_line(text, int(found[1]))}") from None
        line = _line_of_bad_value(text, path)
        raise LaunchError(f"{path}:{line}{str(error).removeprefix(path)}{_quote_line(text, line)}") from None


def _line_of_bad_value(text: str, path: str) -> int:
    """The first line of a value that is valid TOML but that Flux rejects, such as ``nan``."""
    lines = text.split("\n")

    def is_included(count: int) -> bool:
        # A cut in the middle of a value is a syntax error, which has a line number. Read on to the value's end.
        for end in range(count, min(count + _LONGEST_VALUE, len(lines)) + 1):
            try:
                parse_toml("\n".join(lines[:end]), path)
                return False
            except ConfigError as error:
                if str(error).startswith(f"{path}: "):
                    return True
        return True

    return bisect_left(range(len(lines) + 1), True, key=is_included)


def _json_documents(path: str, text: str) -> Iterator[Document]:
    decoder, end, line = json.JSONDecoder(), 0, 1
    while found := re.compile(r"\S").search(text, end):
        start = found.start()
        line += text.count("\n", end, start)
        try:
            value, end = decoder.raw_decode(text, start)
        except json.JSONDecodeError as error:
            raise LaunchError(f"{path}:{error.lineno}: {error.msg}{_quote_line(text, error.lineno)}") from None
        except (ValueError, RecursionError) as error:
            raise LaunchError(f"{path}:{line}: {error}") from None
        if isinstance(value, list):
            value = tables_of_rows(f"{path}:{line}", value)
        if not isinstance(value, dict):
            raise LaunchError(f"{path}:{line}: expected a JSON object, as flux config get and flux resource R print")
        yield Document(path, line, text[start:end], True, value)
        line += text.count("\n", start, end)


def _quote_line(text: str, number: int) -> str:
    """The end of the message for a syntax error: the line, which shows the key, and a hint if there is one."""
    line = "".join(text.split("\n")[number - 1 : number]).strip()
    hint = find_look_alike(line)
    return (f": {line[:80]}" if line else "") + (f" ({hint})" if hint else "")
