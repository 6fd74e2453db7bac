"""Counts of resources in a jobspec: flux-core's ``libresourcecount``."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from pytest_flux.embedded.bindings import idset, library
from pytest_flux.embedded.bindings.ffi import NULL, chars, ctype, fail, text
from pytest_flux.embedded.bindings.library import F
from pytest_flux.protocol.idset import encode_ranges
from pytest_flux.protocol.resource_count import MAX_COUNT, Count, CountRange, CountSet, decode_count

RESOURCECOUNT_MAX = MAX_COUNT
RESOURCECOUNT_INVALID_VALUE = idset.IDSET_INVALID_ID
RESOURCECOUNT_FLAG_BRACKETS = idset.IDSET_FLAG_BRACKETS
RESOURCECOUNT_FLAG_SHORT = idset.IDSET_FLAG_RANGE

lib = library.resourcecount
vars(lib).update({name: value for name, value in globals().items() if name.startswith("RESOURCECOUNT_")})
vars(lib)["free"] = idset.lib.free


class ResourceCount:
    """A ``struct resourcecount``."""

    ctype = ctype("struct resourcecount *")

    def __init__(self, value: Count) -> None:
        self.value = value


def function(signature: str) -> Callable[[F], F]:
    """A decorator that adds a function to this library."""
    return library.function(signature, lib)


@function("char * -> struct resourcecount *")
def resourcecount_decode(s: Any) -> Any:
    """Decode a count from text: resourcecount_decode(3)."""
    try:
        return ResourceCount(decode_count(text(s) or ""))
    except (ValueError, RecursionError):
        return fail(errno.EINVAL, NULL)


@function("struct resourcecount * -> void")
def resourcecount_destroy(count: Any) -> None:
    """Do nothing, because Python frees the count."""


@function("struct resourcecount *, int -> char *")
def resourcecount_encode(count: Any, flags: int) -> Any:
    """Encode a count as text: resourcecount_decode(3)."""
    if count is NULL or flags & ~(RESOURCECOUNT_FLAG_BRACKETS | RESOURCECOUNT_FLAG_SHORT):
        return fail(errno.EINVAL, NULL)
    body = _encode(count.value, is_short=bool(flags & RESOURCECOUNT_FLAG_SHORT))
    return chars(f"[{body}]" if flags & RESOURCECOUNT_FLAG_BRACKETS and not body.isdigit() else body)


def _encode(count: Count, *, is_short: bool) -> str:
    if isinstance(count, int):
        return str(count)
    if isinstance(count, CountSet):
        if is_short:
            return encode_ranges(count.ranges)
        return ",".join(str(value) for first, last in count.ranges for value in range(first, last + 1))
    if count.low == count.limit:
        return str(count.low)
    parts = [f"{count.low}+" if count.high is None else f"{count.low}-{count.high}"]
    if not is_short or count.operand > 1:
        parts.append(str(count.operand))
    if not is_short or count.operator != "+":
        parts.append(count.operator)
    return ":".join(parts)


@function("struct resourcecount * -> unsigned int")
def resourcecount_first(count: Any) -> Any:
    """The smallest value."""
    return count.value if isinstance(count.value, int) else count.value.first()


@function("struct resourcecount * -> unsigned int")
def resourcecount_last(count: Any) -> Any:
    """The largest value."""
    return count.value if isinstance(count.value, int) else count.value.last()


@function("struct resourcecount *, unsigned int -> unsigned int")
def resourcecount_next(count: Any, value: int) -> Any:
    """The value that follows ``value``."""
    following = None if isinstance(count.value, int) else count.value.after(value)
    return RESOURCECOUNT_INVALID_VALUE if following is None else following


@function("struct resourcecount * -> bool")
def resourcecount_is_integer(count: Any) -> bool:
    """Whether a count is a plain integer."""
    return isinstance(count.value, int)


@function("struct resourcecount * -> bool")
def resourcecount_is_unbounded(count: Any) -> bool:
    """Whether a count is a range without a maximum."""
    return isinstance(count.value, CountRange) and count.value.high is None
