"""Sets of small integers (ranks, task ids, cores) as text (RFC 22, "Implementation").

``"0,2-5"`` is the set {0, 2, 3, 4, 5}; the empty string is the empty set.

There are two dialects (``changes.UNORDERED_IDSETS``). The current one allows elements in any order, even overlapping,
but no empty element. The older one requires ascending order, and skips empty elements. Given a ``release``, the
decoders accept only its dialect. Without one they accept both, as stored data and our own settings need.

Text may come from any client, and the twelve bytes ``"0-2147483647"`` mean two billion ids. So :func:`decode_ranges`
keeps ranges, and functions that return single ids refuse more than ``limit`` of them.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable

from pytest_flux.protocol.changes import UNORDERED_IDSETS
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_IDS, check_limit
from pytest_flux.protocol.release import Release

#: The largest id that flux-core's sets hold.
MAX_ID = 2**31 - 1

# An unsigned long has at most twenty digits. Do not pass longer texts to int(): it is slow on them, and from 4,300
# digits on it raises a ValueError instead of our ProtocolError.
_MAX_DIGITS = 20


def decode_ranges(text: str, release: Release | None = None) -> list[tuple[int, int]]:
    """The ranges in ``text`` as pairs of first and last id: ascending, with a gap between any two.

    One pair of square brackets around the whole text is allowed (RFC 22). Raises ProtocolError with flux-core's
    message, because commands show it to users: ``error parsing range 'x'``, ``empty element``,
    ``mismatched or nested brackets``.
    """
    if text.startswith("[") and text.endswith("]"):
        text = text[1:-1]
    if "[" in text or "]" in text:
        raise ProtocolError("mismatched or nested brackets")
    if not text:
        return []
    allows_empty = allows_any_order = True
    if release is not None:
        allows_any_order = UNORDERED_IDSETS.is_in(release)
        allows_empty = not allows_any_order
    ranges: list[tuple[int, int]] = []
    for element in text.split(","):
        if not element:
            if allows_empty:
                continue
            raise ProtocolError("empty element")
        first, last = _decode_element(element)
        if not allows_any_order and ranges and first <= ranges[-1][1]:
            raise ProtocolError(f"range '{element}' is out of order")
        ranges.append((first, last))
    return merge_ranges(ranges) if len(ranges) > 1 else ranges


def _is_id(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= _MAX_DIGITS and (text[0] != "0" or text == "0")


def _decode_element(element: str) -> tuple[int, int]:
    low, dash, high = element.partition("-")
    if not _is_id(low) or (dash and not _is_id(high)):
        raise ProtocolError(f"error parsing range '{element[:80]}'")
    first = int(low)
    last = int(high) if dash else first
    if (dash and last <= first) or last > MAX_ID:
        raise ProtocolError(f"error parsing range '{element}'")
    return first, last


def merge_ranges(ranges: Iterable[tuple[int, int]]) -> list[tuple[int, int]]:
    """Sort ranges and merge those that overlap or touch: the result has the form of :func:`decode_ranges`."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return merged


def in_ranges(number: int, ranges: list[tuple[int, int]]) -> bool:
    """Whether ``ranges``, in the form that :func:`decode_ranges` returns, contain a number."""
    place = bisect_right(ranges, number, key=lambda pair: pair[0]) - 1
    return place >= 0 and number <= ranges[place][1]


def encode_ranges(ranges: Iterable[tuple[int, int]]) -> str:
    """The text for ranges, which are in the form that :func:`decode_ranges` returns."""
    return ",".join(str(first) if first == last else f"{first}-{last}" for first, last in ranges)


def decode_idset(text: str, *, limit: int = MAX_IDS, release: Release | None = None) -> list[int]:
    """The ids that ``text`` stands for, ascending and unique, in a list.

    Raises ProtocolError as :func:`decode_ranges` does, and for a set of more than ``limit`` ids.
    """
    ranges = decode_ranges(text, release)
    check_limit("ids in a set", sum(last - first + 1 for first, last in ranges), limit)
    return [number for first, last in ranges for number in range(first, last + 1)]


def encode_idset(ids: Iterable[int]) -> str:
    """The shortest text for a set of ids, given in any order, repeated or not: ranges, without brackets.

    Raises ProtocolError if an id is negative or larger than :data:`MAX_ID`.
    """
    numbers = sorted(set(ids))
    if numbers and numbers[-1] - numbers[0] + 1 == len(numbers) and 0 <= numbers[0] <= numbers[-1] <= MAX_ID:
        # Fast path for a single range.
        return encode_ranges([(numbers[0], numbers[-1])])
    ranges: list[tuple[int, int]] = []
    for number in numbers:
        if not 0 <= number <= MAX_ID:
            raise ProtocolError("id out of range", str(number))
        if ranges and number == ranges[-1][1] + 1:
            ranges[-1] = (ranges[-1][0], number)
        else:
            ranges.append((number, number))
    return encode_ranges(ranges)
