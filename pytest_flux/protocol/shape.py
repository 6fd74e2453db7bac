"""The short form of resources on command lines (RFC 46)."""

from __future__ import annotations

import json
import re
from typing import Any

_LABEL = "task"
"""The label of a slot that has none, if it is the only slot."""
_TYPE = re.compile(r"[^={}\[\]/;\s\"']+")
_KEY = re.compile(r"[^:,{}\s\"']+")
_WORD = re.compile(r"[^,{}\[\]\"']+")
_RANGE = r"[1-9]\d*(?:-[1-9]\d*|\+)?"
# RFC 45: a range may have a step, and an operator for it.
_STEPPED = r"[1-9]\d*(?:-[1-9]\d*|\+):[1-9]\d*(?::[+*^])?"
_COUNT = re.compile(rf"{_STEPPED}|{_RANGE}(?:,{_RANGE})*")
_CONSTANTS = {"true": True, "false": False, "null": None}


def parse_shape(text: str) -> list[dict[str, Any]]:
    """Return the ``resources`` of a jobspec (RFC 14) for ``node=2/slot/core=4`` and the like. Raises ValueError."""
    reader = _Reader(text)
    try:
        resources = reader.level()
    except RecursionError:
        raise ValueError(f"{text[:20]!r}...: resources have too many levels") from None
    reader.end()
    if reader.slots > 1 and reader.lacks_label:
        raise ValueError(f"{text!r}: several slots need labels, as in slot=2{{LABEL}}/core")
    return resources


class _Reader:
    """Parses a text from left to right."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._place = 0
        self.slots = 0
        self.lacks_label = False

    def level(self) -> list[dict[str, Any]]:
        """Read one resource, or several in brackets, with everything below them."""
        if not self._take("["):
            return [self._vertex()]
        vertices = [self._vertex()]
        while self._take(";"):
            vertices.append(self._vertex())
        self._expect("]")
        return vertices

    def end(self) -> None:
        """Raise an error unless the whole text has been read."""
        if self._rest():
            raise self._error("the end")

    def _vertex(self) -> dict[str, Any]:
        kind = self._string(_TYPE, "a resource")
        is_slot = kind.lower() == "slot"
        vertex: dict[str, Any] = {"type": "slot" if is_slot else kind, "count": 1}
        if self._take("="):
            vertex["count"] = self._count()
        if is_slot:
            vertex |= self._slot()
        elif self._take("{"):
            vertex |= self._items()
            self._expect("}")
        if is_slot or self._rest().startswith("/"):
            self._expect("/")
            vertex["with"] = self.level()
        return vertex

    def _slot(self) -> dict[str, Any]:
        """Read the label of a slot, and the other settings in its braces."""
        self.slots += 1
        if not self._take("{"):
            self.lacks_label = True
            return {"label": _LABEL}
        items = {"label": self._string(_KEY, "the label of the slot")}
        if self._take(","):
            items |= self._items()
        self._expect("}")
        return items

    def _count(self) -> int | str:
        in_brackets = self._take("[")
        text = self._string(_COUNT, "a positive number or a range")
        if in_brackets:
            self._expect("]")
        return int(text) if text.isdecimal() else text

    def _items(self) -> dict[str, Any]:
        items: dict[str, Any] = {}
        while not self._rest().startswith("}"):
            sign = next((sign for sign in "+-" if self._take(sign)), "")
            key = self._string(_KEY, "a key")
            is_valued = not sign and self._take(":")
            items["exclusive" if key == "x" else key] = self._value() if is_valued else sign != "-"
            if not self._take(","):
                break
        return items

    def _value(self) -> Any:  # noqa: ANN401, any JSON
        if self._take("{"):
            items = self._items()
            self._expect("}")
            return items
        if self._rest().startswith("["):
            try:
                value, self._place = json.JSONDecoder().raw_decode(self._text, self._place)
            except ValueError:
                raise self._error("a JSON array") from None
            return value
        is_quoted = self._rest()[:1] in ("'", '"')
        text = self._string(_WORD, "a value").strip()
        if is_quoted:
            return text
        if text.lower() in _CONSTANTS:
            return _CONSTANTS[text.lower()]
        try:
            # NaN and Infinity are ordinary words here.
            return json.loads(text, parse_constant=str)
        except ValueError:
            return text

    def _string(self, pattern: re.Pattern[str], what: str) -> str:
        """Read a quoted string, or an unquoted one that matches ``pattern``."""
        rest = self._rest()
        quote = rest[:1]
        if quote in ("'", '"') and quote in rest[1:]:
            text = rest[1:].partition(quote)[0]
            self._place += len(text) + 2
            return text
        found = pattern.match(rest)
        if found is None:
            raise self._error(what)
        self._place += found.end()
        return found[0]

    def _take(self, mark: str) -> bool:
        is_next = self._rest().startswith(mark)
        if is_next:
            self._place += 1
        return is_next

    def _expect(self, mark: str) -> None:
        if not self._take(mark):
            raise self._error(repr(mark))

    def _rest(self) -> str:
        """Skip blanks, and return the text that has not been read yet."""
        rest = self._text[self._place :].lstrip()
        self._place = len(self._text) - len(rest)
        return rest

    def _error(self, expected: str) -> ValueError:
        return ValueError(f"{self._text!r}: expected {expected} at position {self._place}")
