"""Parse an HTML report, and strings that could break out of its markup."""

from __future__ import annotations

import html.parser
import json
from typing import Any

NASTY = [
    "</script><script>alert(1)</script>",
    "<!--<script>",
    "]]>&amp;&lt;",
    "\u2028\u2029",
    "\udcff lone",
    "ƒ2oLkTLb",
    "'\"\\",
    "@DATA@ @SCRIPT@",
]


class Scripts(html.parser.HTMLParser):
    """Collects the texts of script elements, and what would be loaded."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: dict[str, str] = {}
        self.loaded: list[str] = []
        self._name: str | None = None

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        if tag == "script":
            self._name = given.get("id") or "code"
            assert self._name not in self.texts
            self.texts[self._name] = ""
        self.loaded += [value or "" for name, value in attrs if name in ("src", "href")]

    def handle_endtag(self, tag: str) -> None:
        if tag == "script":
            self._name = None

    def handle_data(self, data: str) -> None:
        if self._name is not None:
            self.texts[self._name] += data


def parsed(text: str) -> Scripts:
    scripts = Scripts()
    scripts.feed(text)
    scripts.close()
    return scripts


def data_of(text: str) -> dict[str, Any]:
    """The data of a page."""
    data: dict[str, Any] = json.loads(parsed(text).texts["data"])
    return data
