"""Lists of host names as text (RFC 29, "Implementation").

``"foo[1-3],bar"`` is the list foo1, foo2, foo3, bar: ordered, and names may repeat.

If flux-core and RFC 29 disagree, this module follows flux-core. Spaces and tabs separate names, as commas do.
Separators may be repeated, and may begin or end the text. Each range has the width of its own first number:
``"[005,4]"`` is 005 and 4 (RFC 29: 005 and 004).

This module does not repeat flux-core's accidents. It refuses three kinds of text that flux-core accepts:

* a suffix with brackets, ``"a[1-2]-[1-2]"``: flux-core makes names that no hostlist can express, ``"a1-[1-2]"``;
* numbers that are not all digits (``"[1-]"``, ``"[+1]"``, ``"[1x-3]"``, ``"[1, 2]"``): flux-core makes names that
  nobody meant;
* numbers in brackets past 2**64: flux-core replaces them by other numbers.

flux-core drops the name ``"a99999999999999999999"``. Here it is an ordinary name.
"""

from __future__ import annotations

import re
from collections import namedtuple
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, groupby, islice

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import in_ranges, merge_ranges
from pytest_flux.protocol.limits import MAX_HOSTS, LimitError, check_limit

#: The longest name: _POSIX_HOST_NAME_MAX. MAX_NAME and MAX_HOSTS limit the size of the list that a text expands to.
MAX_NAME = 255

# The largest number that may be written in brackets: flux-core reads these numbers as C's unsigned long.
_MAX_NUMBER = 2**64 - 1

_SEPARATORS = ",\t "

_NOT_IN_NAMES = frozenset(_SEPARATORS + "[]\0")


def decode_hostlist(text: str, *, limit: int = MAX_HOSTS) -> list[str]:
    """The names that ``text`` stands for, in order.

    Raises ProtocolError for anything malformed, a range that descends, a name longer than :data:`MAX_NAME`,
    and a list of more than ``limit`` names.
    """
    return expand(decode_host_ranges(text), limit=limit)


def decode_host_lines(text: str) -> list[str]:
    """The names in a file with one or more hostlists in each line. Raises ProtocolError, with the line.

    flux-core accepts quotes and ``#`` as parts of names; here they are refused.
    """
    from pytest_flux.protocol.text import find_look_alike, numbered_lines

    hosts: list[str] = []
    for number, line in numbered_lines(text):
        try:
            if stray := re.search("[\"';#|]", line):
                raise ProtocolError(f"{stray[0]!r} is invalid in a host name: separate names with spaces or commas")
            if problem := find_look_alike(line):
                raise ProtocolError(problem)
            hosts += decode_hostlist(line)
        except ProtocolError as error:
            raise ProtocolError(f"line {number}: {error}") from None
    return hosts


class HostRange(namedtuple("HostRange", "prefix low high width suffix")):
    """The names ``prefix``, number, ``suffix`` for all numbers from ``low`` to ``high``, padded to ``width`` digits.

    If ``width`` is 0, there is no number, and ``prefix`` is the only name.
    """

    __slots__ = ()
    prefix: str
    low: int
    high: int
    width: int
    suffix: str

    @property
    def size(self) -> int:
        """The number of names. It may be larger than len() can return."""
        return self.high - self.low + 1

    def names(self) -> Iterator[str]:
        """The names, one after another."""
        if not self.width:
            return iter((self.prefix,))
        return (f"{self.prefix}{number:0{self.width}}{self.suffix}" for number in range(self.low, self.high + 1))


def decode_host_ranges(text: str) -> list[HostRange]:
    """The ranges in ``text``, in order, not expanded to names. Raises ProtocolError if ``text`` is malformed."""
    ranges: list[HostRange] = []
    for prefix, numbers, suffix in _expressions(text):
        if numbers is None:
            _check_length(prefix)
            ranges.append(HostRange(prefix, 0, 0, 0, ""))
        else:
            ranges.extend(_decode_range(prefix, element, suffix) for element in numbers.split(","))
    return ranges


def _expressions(text: str) -> Iterator[tuple[str, str | None, str]]:
    """Split a list into ``prefix[numbers]suffix`` triples; ``numbers`` is None for a plain name."""
    pieces = iter(text.replace("\t", ",").replace(" ", ",").split(","))
    end = -1
    for piece in pieces:
        start, end = end + 1, end + 1 + len(piece)
        if "[" in piece:
            # Separators between brackets do not end the expression.
            while "]" not in piece and end < len(text):
                piece = next(pieces)
                end += 1 + len(piece)
        prefix, opening, rest = text[start:end].partition("[")
        numbers, closing, suffix = rest.partition("]")
        if (opening and not closing) or "[" in numbers or not _NOT_IN_NAMES.isdisjoint(prefix + suffix):
            raise ProtocolError("mismatched or nested brackets in hostlist", text[:80])
        if start < end:
            yield prefix, numbers if opening else None, suffix


def _decode_range(prefix: str, element: str, suffix: str) -> HostRange:
    low, dash, high = element.partition("-")
    high = high if dash else low
    if not (element.isascii() and low.isdigit() and high.isdigit()):
        raise ProtocolError("not a range of host numbers", repr(element[:80]))
    _check_length(prefix + max(low, high, key=len) + suffix)
    first, last = int(low), int(high)
    if first > last:
        raise ProtocolError("descending range of host numbers", element)
    if last > _MAX_NUMBER:
        raise ProtocolError("host number out of range", element)
    return HostRange(prefix, first, last, len(low), suffix)


def expand(ranges: Sequence[HostRange], *, limit: int = MAX_HOSTS) -> list[str]:
    """The names in ranges, in order. Raises ProtocolError if there are more than ``limit``."""
    check_limit("hosts in a list", sum(found.size for found in ranges), limit)
    return [name for found in ranges for name in found.names()]


class HostSet:
    """A set of host names. Long ranges are not expanded, so that a short text never takes much memory or time."""

    __slots__ = ("_names", "_ranges")

    def __init__(self, ranges: Iterable[HostRange]) -> None:
        self._names: set[str] = set()
        self._ranges: dict[str, dict[tuple[str, int], list[tuple[int, int]]]] = {}
        for found in ranges:
            if found.size <= _FEW:
                self._names.update(expand([found]))
            else:
                of_prefix = self._ranges.setdefault(found.prefix, {})
                of_prefix.setdefault((found.suffix, found.width), []).append((found.low, found.high))
        for of_prefix in self._ranges.values():
            for key, numbers in of_prefix.items():
                of_prefix[key] = merge_ranges(numbers)

    def __contains__(self, name: str) -> bool:
        if name in self._names:
            return True
        # Look up each prefix of the name, instead of comparing the name with each of perhaps thousands of known
        # prefixes.
        ends = range(min(len(name), MAX_NAME) if self._ranges else 0)
        return any(name[:end] in self._ranges and self._is_in(name[end:], self._ranges[name[:end]]) for end in ends)

    @staticmethod
    def _is_in(rest: str, of_prefix: dict[tuple[str, int], list[tuple[int, int]]]) -> bool:
        for (suffix, width), numbers in of_prefix.items():
            digits = rest.removesuffix(suffix)
            if rest.endswith(suffix) and digits.isascii() and digits.isdigit() and len(digits) <= MAX_NAME:
                number = int(digits)
                if in_ranges(number, numbers) and digits == f"{number:0{width}}":
                    return True
        return False

    def first_unknown(self, known: Collection[str]) -> str | None:
        """The first name, in alphabetic order, that is not in ``known``; None if there is none.

        Long ranges are expanded only until an unknown name is found.
        """
        unknown = [name for name in self._names if name not in known]
        for prefix, of_prefix in self._ranges.items():
            for (suffix, width), numbers in of_prefix.items():
                found = (HostRange(prefix, low, high, width, suffix).names() for low, high in numbers)
                unknown += islice((name for name in chain.from_iterable(found) if name not in known), 1)
        return min(unknown, default=None)


_FEW = 16
"""Ranges of up to this many names are expanded."""


def _check_length(name: str) -> None:
    if len(name) > MAX_NAME:
        raise LimitError(f"host name longer than {MAX_NAME} characters", name[:80])


def host_order(host: str) -> tuple[str, int, int]:
    """Key to sort host names by, as hostlist_sort() does: by prefix, then width of the number, then number."""
    prefix = host.rstrip("0123456789")
    digits = host[len(prefix) :]
    return prefix, len(digits), int(digits or 0)


def encode_hostlist(hosts: Iterable[str]) -> str:
    """The text for a list of names, grouped as flux-core groups them.

    Neighbours that end in consecutive numbers become a range. Neighbouring ranges with the same prefix share
    brackets. Names keep their order, and repeated names stay: ``foo1,foo2,foo1`` becomes ``foo[1-2,1]``, and
    ``vm,vm`` is not changed. Raises ProtocolError for a name that is empty or too long, or that contains a
    separator, a bracket or NUL: a hostlist with such a name could not be read back.
    """
    expressions: list[str] = []
    for (prefix, numbered), runs in groupby(_runs(hosts), key=lambda run: (run.prefix, run.width > 0)):
        if not numbered:
            expressions.extend(run.prefix for run in runs)
            continue
        ranges = [_encode_range(run) for run in runs]
        single = len(ranges) == 1 and "-" not in ranges[0]
        expressions.append(prefix + ranges[0] if single else f"{prefix}[{','.join(ranges)}]")
    return ",".join(expressions)


def _runs(hosts: Iterable[str]) -> Iterator[HostRange]:
    current: HostRange | None = None
    prefix, high, width = "", 0, 0
    for name in hosts:
        # Fast path: nearly every host follows the one before it. Compare with the next number, padded to the width of
        # the run: 100 follows 99 and 099, but 010 does not follow 9.
        if width and high < _MAX_NUMBER and name == f"{prefix}{high + 1:0{width}}" and len(name) <= MAX_NAME:
            high += 1
        elif current is not None and not width and name == prefix:
            # Fast path for repeated names, which are common: the brokers of a test instance share a host.
            yield current
        else:
            if current is not None:
                yield current._replace(high=high)
            current = _run_of(name)
            prefix, _, high, width, _ = current
    if current is not None:
        yield current._replace(high=high)


def _run_of(name: str) -> HostRange:
    if not name or not _NOT_IN_NAMES.isdisjoint(name):
        raise ProtocolError("not a host name", repr(name[:80]))
    _check_length(name)
    prefix = name.rstrip("0123456789")
    digits = name[len(prefix) :]
    if not digits or int(digits) > _MAX_NUMBER:
        return HostRange(name, 0, 0, 0, "")
    return HostRange(prefix, int(digits), int(digits), len(digits), "")


def _encode_range(run: HostRange) -> str:
    low = f"{run.low:0{run.width}}"
    return low if run.low == run.high else f"{low}-{run.high:0{run.width}}"
