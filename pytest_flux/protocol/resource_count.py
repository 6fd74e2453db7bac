"""The count of a resource in a jobspec (RFC 14): an integer, an idset (RFC 22), or a range with a step (RFC 45)."""

from __future__ import annotations

import re
from typing import NamedTuple

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import decode_ranges
from pytest_flux.protocol.json_value import decode_json
from pytest_flux.protocol.release import FOLLOWED, parse_release

MAX_COUNT = 2**32 - 3

_NUMBER = "(0|[1-9][0-9]{0,9})"
_RANGE = rf"{_NUMBER}(?:-{_NUMBER}|\+)(?::{_NUMBER}(?::(.))?)?"


class CountSet(NamedTuple):
    """The values of an idset, as ``idset.decode_ranges`` returns them."""

    ranges: list[tuple[int, int]]

    def after(self, value: int) -> int | None:
        """The smallest value that is greater than ``value``, if any."""
        return next((max(first, value + 1) for first, last in self.ranges if last > value), None)

    def first(self) -> int | None:
        """The smallest value."""
        return self.ranges[0][0]

    def last(self) -> int | None:
        """The largest value."""
        return self.ranges[-1][1]


class CountRange(NamedTuple):
    """The values from ``low`` to ``high``, which is None if the range is unbounded.

    The operators ``+`` and ``*`` step from ``low`` by the operand. ``^`` selects squares, cubes, and so on.
    """

    low: int
    high: int | None
    operand: int
    operator: str

    @property
    def limit(self) -> int:
        """The upper bound, also of an unbounded range."""
        return MAX_COUNT if self.high is None else self.high

    def after(self, value: int) -> int | None:
        """The value that follows one of the range's values, if any."""
        if self.operator == "+":
            following = value + self.operand
        elif self.operator == "*":
            following = value * self.operand
        else:
            following = self._power(self._root(value) + 1)
        return following if following <= self.limit else None

    def first(self) -> int | None:
        """The smallest value; None if the range contains no power."""
        return self.after(self.low - 1) if self.operator == "^" else self.low

    def last(self) -> int | None:
        """The largest value."""
        if self.operator == "+":
            return self.limit - (self.limit - self.low) % self.operand
        if self.operator == "^":
            return self._power(self._root(self.limit))
        value = self.low
        while following := self.after(value):
            value = following
        return value

    def _power(self, base: int) -> int:
        # An operand may have ten digits, but the 32nd power of 2 already exceeds every count.
        return int(base ** min(self.operand, 32))

    def _root(self, value: int) -> int:
        """The largest base whose power does not exceed a value."""
        base: int = round(value ** (1 / self.operand))
        return base if self._power(base) <= value else base - 1


Count = int | CountSet | CountRange


def decode_count(text: str) -> Count:
    """The count in a text such as ``4``, ``1,7-9``, ``2-8:2:*`` or ``{"min": 2}``. Raises ValueError."""
    if text.startswith("{"):
        members = decode_json(text)
        if members.get("max", 0) is None:
            raise ProtocolError("max must be an integer")
        return _checked(
            members.get("min"), members.get("max"), members.get("operand", 1), members.get("operator", "+")
        )
    bare = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    if re.fullmatch(_NUMBER, bare) and int(bare) <= MAX_COUNT:
        return int(bare)
    try:
        ranges = decode_ranges(text, parse_release(FOLLOWED))
    except ProtocolError:
        ranges = []
    if ranges and ranges[0][0] > 0:
        return CountSet(ranges)
    if not (match := re.fullmatch(_RANGE, bare)):
        raise ProtocolError("not an integer, an idset or a range", text[:80])
    low, high, operand, operator = match.groups()
    return _checked(int(low), int(high) if high else None, int(operand or 1), operator or "+")


def _checked(low: object, high: object, operand: object, operator: object) -> CountRange:
    if operator not in ("+", "*", "^"):
        raise ProtocolError("unknown operator", str(operator)[:80])
    first = _number("min", low, 1)
    count = CountRange(
        first,
        None if high is None else _number("max", high, first),
        _number("operand", operand, 1 if operator == "+" else 2),
        str(operator),
    )
    if count.first() is None:
        raise ProtocolError("range has no valid values")
    return count


def _number(name: str, value: object, least: int) -> int:
    if type(value) is not int or not least <= value <= MAX_COUNT:
        raise ProtocolError(f"{name} must be an integer from {least} to {MAX_COUNT}")
    return value
