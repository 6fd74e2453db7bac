"""Bound the files of a site before each step that takes time or memory: parsing and checking."""

from __future__ import annotations

import re
from collections import Counter

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol import limits

_ADVICE = "write hosts as ranges, and delete the key 'scheduling' from R"
_DEEP_KEY = re.compile(rf"\.(?:[\w-]+\.){{{2 * limits.MAX_CONFIG_DEPTH}}}")
"""tomli takes quadratic time for a dotted key."""


class SiteSize:
    """The totals of the files that were read so far. The methods raise LaunchError when one exceeds its limit."""

    def __init__(self) -> None:
        self._totals: Counter[str] = Counter()

    def _add(self, where: str, what: str, count: int, limit: int) -> None:
        self._totals[what] += count
        if self._totals[what] > limit:
            raise LaunchError(f"{where}: a site may have at most {limit} {what}")

    def add_bytes(self, path: str, count: int) -> None:
        """Count the length of a file, without Fluxion's graph."""
        self._add(path, f"bytes: {_ADVICE}", count, limits.MAX_SITE_BYTES)

    def add_text(self, path: str, text: str, *, is_json: bool) -> None:
        """Count a text before it is parsed. Its punctuation bounds the number of its values."""
        if is_json:
            self._add(
                path, f"commas and brackets: {_ADVICE}", sum(map(text.count, ",[{")), 4 * limits.MAX_SITE_VALUES
            )
        else:
            self._add(path, "characters of TOML: write hosts as ranges, or use JSON", len(text), limits.MAX_SITE_TOML)
            advice = "keys, commas and brackets in TOML: write hosts as ranges, or use JSON"
            self._add(path, advice, sum(map(text.count, ",[=.")), limits.MAX_SITE_VALUES)
            if _DEEP_KEY.search(text):
                raise LaunchError(f"{path}: a key has more than {limits.MAX_CONFIG_DEPTH} levels of nesting")

    def add_document(self, where: str, config: dict[str, object]) -> None:
        """Count a parsed document before its configuration is copied and checked."""
        self._add(where, "files and JSON values", 1, limits.MAX_SITE_DOCUMENTS)
        self._add(where, "top-level keys", len(config), limits.MAX_SITE_KEYS)
        for name, value in config.items():
            level, depth = [value], 0
            while containers := [item for item in level if isinstance(item, (dict, list))]:
                if (depth := depth + 1) > limits.MAX_CONFIG_DEPTH:
                    raise LaunchError(f"{where}: {name[:80]} has more than {depth - 1} levels of nesting")
                if any(isinstance(item, dict) and len(item) > limits.MAX_SITE_KEYS for item in containers):
                    raise LaunchError(f"{where}: {name[:80]} has a table of more than {limits.MAX_SITE_KEYS} keys")
                self._add(where, "values", sum(map(len, containers)), limits.MAX_SITE_VALUES)
                level = []
                for each in containers:
                    level += each.values() if isinstance(each, dict) else each
                length = sum(len(item) for item in level if isinstance(item, str))
                self._add(where, "characters in strings: write hosts as ranges", length, limits.MAX_SITE_TOML)
