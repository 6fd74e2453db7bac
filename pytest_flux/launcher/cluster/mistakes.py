"""Check a site's configuration, and report a mistake with its file, line and key.

The checks are those of the broker, whose messages mirror flux-core and name no line; TOML parsers do not report
positions either. So we search: the wrong key is the one whose removal removes the error, and its line is the first
that a parser must read to see the key. Both searches only run after a check has failed, and settle for a less
exact place if a huge file makes them slow.
"""

from __future__ import annotations

import json
import re
from bisect import bisect_left
from difflib import get_close_matches
from itertools import takewhile
from typing import Any

from pytest_flux.embedded.broker.core.config import ConfigError, parse_toml
from pytest_flux.embedded.broker.core.rejected_tables import find_newer_key
from pytest_flux.embedded.broker.modules.config_check import check_start
from pytest_flux.launcher.cluster.files import Document, Key, Site, has_key, time_limit
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.config_names import explain_unknown_key, find_mistake
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.release import FOLLOWED
from pytest_flux.protocol.site_model import TABLE, check_model

_MAX_SIBLINGS = 200
"""The search tries at most this many keys of one table, because each try checks the whole configuration."""

_LONGEST_SEARCHED = 1 << 18
"""In a longer TOML file, the search for a line could not finish in time."""

_MAX_COMPARISONS = 100_000
"""The most pairs of properties that are compared to find a misspelled one."""

_STATEMENT = re.compile(r"""\s*(\[|[\w"'][^=]*=)""")
"""A line that may start a table or a key, unlike most lines inside an array."""


def check(site: Site, config: dict[str, Any]) -> None:
    """Raise LaunchError if a broker would reject ``config``, which was derived from ``site``."""
    text = _describe_mistake(config)
    if text:
        key = _find_wrong_key(config, text)
        added = len(resource_entries(config)) - len(resource_entries(site.config))
        if key[:2] == ("resource", "config") and len(key) > 2 and isinstance(key[2], int):
            key = (*key[:2], key[2] - added, *key[3:])
        raise error_at(site, key, explain_unknown_key(text))


def check_release(site: Site) -> None:
    """Raise LaunchError if a checked site has a key that its own release of flux-core lacks."""
    if found := find_newer_key(site.config, value_at(site.config, TABLE, "flux-version") or FOLLOWED):
        raise error_at(site, *found)


def check_queues(site: Site, config: dict[str, Any]) -> None:
    """Raise LaunchError if a queue of a checked configuration requires a misspelled property.

    Flux accepts that, and then rejects every job. But a queue may also be empty on purpose, so we only object if the
    nodes have a similar property that no queue requires.
    """
    present = {name for entry in resource_entries(config) for name in entry.get("properties", ())}
    required = {queue: table.get("requires", ()) for queue, table in config.get("queues", {}).items()}
    unused = {name.casefold(): name for name in present.difference(*required.values())}
    if len(unused) * sum(name not in present for names in required.values() for name in names) > _MAX_COMPARISONS:
        return
    for queue, names in required.items():
        if has_key(site.config, ("queues", queue, "hosts")):
            continue
        for name in names:
            if (
                name not in present
                and name[:1] != "^"
                and (near := get_close_matches(name.casefold(), unused, 1, 0.8))
            ):
                text = f"no node has the property {name!r}: did you mean {unused[near[0]]!r}?"
                raise error_at(site, ("queues", queue, "requires"), text)


def resource_entries(config: dict[str, Any]) -> list[Any]:
    """The entries of ``[[resource.config]]``, which may be malformed."""
    entries = value_at(config, "resource", "config")
    return entries if isinstance(entries, list) else []


def _describe_mistake(config: dict[str, Any]) -> str:
    if text := find_mistake(config):
        return text
    try:
        check_model(config.get(TABLE, {}))
        check_start(config, 1)
    except (ConfigError, ProtocolError) as error:
        return str(error)
    return ""


def _find_wrong_key(config: dict[str, Any], text: str) -> Key:
    """The innermost key without which the error ``text`` does not occur."""
    key: Key = ()
    value: Any = config
    has_time = time_limit()
    while isinstance(value, dict) or (isinstance(value, list) and all(isinstance(item, dict) for item in value)):
        parts: list[Any] = list(value if isinstance(value, dict) else range(len(value)))
        if isinstance(value, list) and (found := re.search(r"\[(\d+)\]", text)) and int(found[1]) in parts:
            # Removing an earlier entry would also change a message that contains an index.
            parts = [int(found[1])]
        tried = takewhile(lambda _: has_time(), parts[:_MAX_SIBLINGS])
        results = {part: _describe_mistake(_without_key(config, (*key, part))) for part in tried}
        suspects = [part for part, result in results.items() if result != text]
        if not suspects:
            break
        # Removing a correct key can hide the error too. Prefer the table that the message names, then keys that leave
        # no other error, and then keys whose name or value is in the message.
        suspects = [part for part in suspects if _is_table_named((*key, part), text)] or suspects
        part = min(suspects, key=lambda part: (bool(results[part]), not _is_named(part, value[part], text)))
        if results[part] and key and not _is_named(part, value[part], text):
            break
        key, value = (*key, part), value[part]
    return key


def _is_table_named(key: Key, text: str) -> bool:
    """Whether the message names this table or one inside it, as in ``[queues.debug]``."""
    name = ".".join(map(str, key))
    return f"[{name}]" in text or f"[{name}." in text


def _is_named(part: object, value: object, text: str) -> bool:
    return str(part) in text or (isinstance(value, str) and value in text)


def _without_key(value: Any, key: Key) -> Any:  # noqa: ANN401 - JSON
    """A copy of nested tables and arrays without one key."""
    changed = value.copy()
    if len(key) == 1:
        del changed[key[0]]
    else:
        changed[key[0]] = _without_key(value[key[0]], key[1:])
    return changed


def error_at(site: Site, key: Key, text: str) -> LaunchError:
    """An error of the form ``FILE:LINE: KEY: text``."""
    while key and site.defining(key) is None:
        key = key[:-1]
    document = site.defining(key)
    if not key or document is None:
        return LaunchError(f"{site.name}: {text}")
    name = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in key)[1:]
    if document.is_rows:
        key = (list(document.value[str(key[0])]).index(key[1]), *key[2:]) if len(key) > 1 else ()
    line = _json_line(document, key) if document.is_json else _toml_line(document, key)
    where = document.path if line is None else f"{document.path}:{line}"
    return LaunchError(f"{where}: {name}: {text}")


def _toml_line(document: Document, key: Key) -> int | None:
    if len(document.text) > _LONGEST_SEARCHED:
        return None
    lines, has_time = document.text.split("\n"), time_limit()
    cuts = [*(number for number, line in enumerate(lines) if _STATEMENT.match(line)), len(lines)]

    def is_defined(place: int) -> bool:
        # A cut in the middle of a value cannot be parsed. Read on to its end, which finds the value's first line.
        for cut in takewhile(lambda _: has_time(), cuts[place + 1 :]):
            try:
                return has_key(parse_toml("\n".join(lines[:cut]), document.path), key)
            except ConfigError:
                continue
        return True

    place = bisect_left(range(len(cuts) - 1), True, key=is_defined)
    return cuts[place] + 1 if has_time() else None


def _json_line(document: Document, key: Key) -> int:
    text, decoder = document.text, json.JSONDecoder()
    gap = re.compile(r"[\s,:]*")

    def next_token(position: int) -> int:
        found = gap.match(text, position)
        return found.end() if found else position

    start = value = 0
    for part in key:
        position, index = next_token(value + 1), 0
        while text[position] not in "]}":
            name: object = index
            start = position
            if isinstance(part, str):
                name, position = decoder.raw_decode(text, position)
            value = next_token(position)
            if name == part:
                break
            position, index = next_token(decoder.raw_decode(text, value)[1]), index + 1
        else:
            break
    return document.line + text.count("\n", 0, start)
