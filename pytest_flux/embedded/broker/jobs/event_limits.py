"""The limits on what clients add to a job's eventlog, which keep it readable (flux-core's libutil/jsonlimit.c)."""

from __future__ import annotations

import errno
import json

from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError

_MAX_DEPTH = 128
_MAX_SIZE = 1 << 20
_LONGEST_NAME = 53


def is_event_name(text: str) -> bool:
    """Whether a text may be the name of an event, or the type of an exception."""
    return bool(text) and "=" not in text and not any(character.isspace() for character in text)


def check_event_name(name: str) -> None:
    """Raise FluxError EINVAL if a client may not post an event of this name."""
    if not name:
        raise FluxError(errno.EINVAL, "an event needs a name")
    if site_environ.has(changes.BOUNDED_MEMOS) and (not is_event_name(name) or len(name.encode()) > _LONGEST_NAME):
        expected = f"expected at most {_LONGEST_NAME} bytes without spaces or '='"
        raise FluxError(errno.EINVAL, f"invalid event name {name[:80]!r}: {expected}")


def check_context(context: object) -> None:
    """Raise FluxError EINVAL if a memo, an update or the context of another event is too deep or too large."""
    if not site_environ.has(changes.BOUNDED_MEMOS):
        return
    if _is_deeper(context, _MAX_DEPTH):
        raise FluxError(errno.EINVAL, f"exceeds maximum nesting depth of {_MAX_DEPTH}")
    size = len(json.dumps(context, separators=(",", ":"), ensure_ascii=False).encode(errors="replace"))
    if size > _MAX_SIZE:
        raise FluxError(errno.EINVAL, f"size of {size} bytes exceeds maximum of {_MAX_SIZE}")


def _is_deeper(value: object, levels: int) -> bool:
    if isinstance(value, dict):
        value = list(value.values())
    return isinstance(value, list) and (levels == 0 or any(_is_deeper(item, levels - 1) for item in value))
