"""Find and parse the files that describe a site, and remember where each key came from."""

from __future__ import annotations

import json
import re
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from itertools import takewhile
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.core.config import ConfigError, parse_toml
from pytest_flux.launcher.cluster.account_rows import tables_of_rows
from pytest_flux.launcher.cluster.directory import list_directory
from pytest_flux.launcher.cluster.graph import read_without_graph
from pytest_flux.launcher.cluster.size import SiteSize
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.config_tables import overlaid
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.site_model import TABLE
from pytest_flux.protocol.text import find_look_alike
from pytest_flux.system.unpatched import os, time

Key = tuple[str | int, ...]
"""The path to a value: names of tables and indexes of arrays."""

_LONGEST_VALUE = 50
"""Lines that the search for a bad value reads beyond a cut."""

_SEARCH_SECONDS = 0.4
"""The CPU time after which a search for the place of a mistake gives up."""

_MAX_NOTES = 50

_GAP = re.compile(r"\s*(?:(?:#|//).*\s*){0,1000}")
"""What may separate JSON values: people add comments to a capture."""

_VERSION = re.compile(r"commands:[ \t]+(\S+).*(?:\s*\n[\w-]+:.*){0,20}")
"""The output of `flux version`."""


class Document(NamedTuple):
    """One TOML file or JSON object. ``text`` starts in line ``line`` of the file."""

    path: str
    line: int
    text: str
    is_json: bool
    value: dict[str, Any]
    notes: tuple[str, ...] = ()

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

    def __init__(self, name: str, documents: Sequence[Document], unused: Sequence[str] = ()) -> None:
        self.name = name
        self._unused = {os.path.realpath(path): path for path in unused}
        for document in documents:
            self.mark_used(document.path)
        self.documents = [document for document in documents if not document.is_resource_set]
        self.config: dict[str, Any] = {}
        for document in self.documents:
            self.config = overlaid(self.config, document.value)
        sets = [document for document in documents if document.is_resource_set]
        if len(sets) > 1:
            raise LaunchError(f"{sets[1].path}:{sets[1].line}: expected one resource set, but {sets[0].path} has one")
        self.resource_set = sets[0] if sets else None

    def mark_used(self, path: str) -> None:
        """Record that a file was read."""
        self._unused.pop(os.path.realpath(path), None)

    def notes(self) -> tuple[str, ...]:
        """A message for each file or value that has no effect."""
        notes = [note for document in self.documents for note in document.notes]
        notes += (
            f"{path} is unused; if it describes the site, name it in cluster=" for path in self._unused.values()
        )
        if len(notes) > _MAX_NOTES:
            notes[_MAX_NOTES:] = [f"{self.name}: {len(notes) - _MAX_NOTES} more files or limits are unused"]
        return tuple(notes)

    def defining(self, key: Key) -> Document | None:
        """The document whose value for a key counts, which is the last one that has the key."""
        return next((document for document in reversed(self.documents) if has_key(document.value, key)), None)


def has_key(value: Any, key: Key) -> bool:  # noqa: ANN401 - JSON
    """Whether a parsed document contains a key."""
    try:
        for part in key:
            value = value[part]
    except LookupError, TypeError:
        return False
    return True


def read_site(paths: Sequence[str]) -> Site:
    """Read files and directories. Later files override earlier ones, as in a ``conf.d``. Raises LaunchError."""
    size, documents, unused = SiteSize(), [], []
    for path in paths:
        files, others = list_directory(path) if os.path.isdir(path) else ([path], [])
        unused += others
        for file in files:
            documents += read_documents(file, size)
    return Site(", ".join(paths), documents, unused)


def read_documents(path: str, size: SiteSize | None = None) -> list[Document]:
    """Parse a file as TOML or as a series of JSON values, whatever its name. Raises LaunchError."""
    size, documents = size or SiteSize(), []
    try:
        text = read_without_graph(path)
        size.add_bytes(path, len(text))
    except OSError as error:
        raise LaunchError(f"{path}: {error.strerror}") from None
    except ProtocolError as error:
        raise LaunchError(str(error)) from None
    if _skip_gap(text, 0) == len(text):
        return [Document(path, 1, "", False, {}, (f"{path} is unused, because it is empty",))]
    is_json = path.endswith(".json") or bool(re.compile(r"(\[\s*)?\{|commands:").match(text, _skip_gap(text, 0)))
    size.add_text(path, text, is_json=is_json)
    parsed = _json_documents(path, text) if is_json else [_toml_document(path, text)]
    for document in parsed:
        is_config = not document.is_resource_set and not document.is_rows
        size.add_document(f"{path}:{document.line}", document.value if is_config else {})
        documents.append(document)
    return documents


def time_limit() -> Callable[[], bool]:
    """Return a function that tells whether a search that starts now may continue."""
    deadline = time.thread_time() + _SEARCH_SECONDS
    return lambda: time.thread_time() < deadline


def _toml_document(path: str, text: str) -> Document:
    try:
        return Document(path, 1, text, False, parse_toml(text, path))
    except ConfigError as error:
        found = re.match(rf"{re.escape(path)}:(\d+):", str(error))
        if found:
            raise LaunchError(f"{error}{_quote_line(text, int(found[1]))}") from None
        line = _line_of_bad_value(text, path)
        if line is None:
            raise LaunchError(str(error)) from None
        raise LaunchError(f"{path}:{line}{str(error).removeprefix(path)}{_quote_line(text, line)}") from None


def _line_of_bad_value(text: str, path: str) -> int | None:
    """The first line of a value that is valid TOML but that Flux rejects, such as ``nan``, if found in time."""
    lines, has_time = text.split("\n"), time_limit()

    def is_included(count: int) -> bool:
        # A cut in the middle of a value is a syntax error, which has a line number. Read on to the value's end.
        for end in takewhile(lambda _: has_time(), range(count, min(count + _LONGEST_VALUE, len(lines)) + 1)):
            try:
                parse_toml("\n".join(lines[:end]), path)
                return False
            except ConfigError as error:
                if str(error).startswith(f"{path}: "):
                    return True
        return True

    line = bisect_left(range(len(lines) + 1), True, key=is_included)
    return line if has_time() else None


def _skip_gap(text: str, position: int) -> int:
    found = _GAP.match(text, position)
    return found.end() if found else position


def _json_documents(path: str, text: str) -> Iterator[Document]:
    start, end, line = 0, 0, 1
    while (following := _skip_gap(text, end)) < len(text):
        start, line = following, line + text.count("\n", start, following)
        if found := _VERSION.match(text, start):
            build = {"ascii-only": True} if "+ascii-only" in found[0] else {}
            value, end = {TABLE: {"flux-version": found[1], **build}}, found.end()
            yield Document(path, line, json.dumps(value), True, value)
        else:
            document = _json_document(path, text, start, line)
            end = start + len(document.text)
            yield document


def _json_document(path: str, text: str, start: int, line: int) -> Document:
    try:
        value, end = json.JSONDecoder().raw_decode(text, start)
    except json.JSONDecodeError as error:
        raise LaunchError(f"{path}:{error.lineno}: {error.msg}{_quote_line(text, error.lineno)}") from None
    except (ValueError, RecursionError) as error:
        raise LaunchError(f"{path}:{line}: {error}") from None
    value, notes = tables_of_rows(f"{path}:{line}", value) if isinstance(value, list) else (value, ())
    if not isinstance(value, dict):
        raise LaunchError(f"{path}:{line}: expected a JSON object, as flux config get and flux resource R print")
    return Document(path, line, text[start:end], True, value, notes)


def _quote_line(text: str, number: int) -> str:
    """The end of the message for a syntax error: the line, which shows the key, and a hint if there is one."""
    line = "".join(text.split("\n")[number - 1 : number]).strip()
    hint = find_look_alike(line[:10_000])
    return (f": {line[:80]}" if line else "") + (f" ({hint})" if hint else "")
