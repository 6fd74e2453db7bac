"""Lists of hosts: flux-core's ``libhostlist``, which has no manual page; its header says what each function does."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Any

from pytest_flux.embedded.bindings import library
from pytest_flux.embedded.bindings.ffi import NULL, chars, ctype, fail, text
from pytest_flux.embedded.bindings.library import F
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist, host_order

_NOT_IN_NAMES = frozenset(",[]\t ")


class Hostlist:
    """A ``struct hostlist``. ``cursor`` is the position from which ``hostlist_next`` continues."""

    ctype = ctype("struct hostlist *")

    def __init__(self, hosts: list[str]) -> None:
        self.hosts = hosts
        self.cursor = 0


lib = library.hostlist


def function(signature: str) -> Callable[[F], F]:
    """A decorator that adds a function to this library."""
    return library.function(signature, lib)


def _decode(value: Any) -> list[str] | None:
    try:
        words = text(value)
        return None if words is None else decode_hostlist(words)
    except ProtocolError:
        return None


@function("-> struct hostlist *")
def hostlist_create() -> Hostlist:
    """Make an empty list: hostlist.h."""
    return Hostlist([])


@function("struct hostlist * -> void")
def hostlist_destroy(hl: Any) -> None:
    """Do nothing, because Python frees the list: hostlist.h."""


@function("char * -> struct hostlist *")
def hostlist_decode(s: Any) -> Any:
    """Decode a list from text: hostlist.h, RFC 29."""
    hosts = _decode(s)
    return fail(errno.EINVAL, NULL) if hosts is None else Hostlist(hosts)


@function("struct hostlist * -> char *")
def hostlist_encode(hl: Any) -> Any:
    """Encode a list as text: hostlist.h, RFC 29."""
    return fail(errno.EINVAL, NULL) if hl is NULL else chars(encode_hostlist(hl.hosts))


@function("struct hostlist * -> struct hostlist *")
def hostlist_copy(hl: Any) -> Any:
    """Copy a list: hostlist.h."""
    return fail(errno.EINVAL, NULL) if hl is NULL else Hostlist(list(hl.hosts))


@function("struct hostlist *, char * -> int")
def hostlist_append(hl: Hostlist, hosts: Any) -> int:
    """Add hosts, and return their number: hostlist.h."""
    added = _decode(hosts)
    if added is None:
        return 0 if hosts is NULL else int(fail(errno.EINVAL))
    hl.hosts.extend(added)
    return len(added)


@function("struct hostlist *, struct hostlist * -> int")
def hostlist_append_list(hl1: Hostlist, hl2: Hostlist) -> int:
    """Add the hosts of another list, and return their number: hostlist.h."""
    count = len(hl2.hosts)
    hl1.hosts.extend(list(hl2.hosts))
    return count


@function("struct hostlist *, int -> char *")
def hostlist_nth(hl: Hostlist, n: int) -> Any:
    """The host at a position: hostlist.h."""
    if n < 0:
        return fail(errno.EINVAL, NULL)
    if n >= len(hl.hosts):
        return fail(errno.ENOENT, NULL)
    hl.cursor = n
    return chars(hl.hosts[n])


@function("struct hostlist *, char * -> int")
def hostlist_find(hl: Hostlist, hostname: Any) -> int:
    """The first position of a host: hostlist.h."""
    name = text(hostname)
    if name is None or _NOT_IN_NAMES.intersection(name):
        return int(fail(errno.EINVAL))
    if name not in hl.hosts:
        return int(fail(errno.ENOENT))
    hl.cursor = hl.hosts.index(name)
    return hl.cursor


@function("struct hostlist *, char * -> int")
def hostlist_delete(hl: Hostlist, hosts: Any) -> int:
    """Remove hosts, and return their number: hostlist.h."""
    names = _decode(hosts)
    if names is None:
        return int(fail(errno.EINVAL))
    count = 0
    for name in names:
        if name in hl.hosts:
            hl.hosts.remove(name)
            count += 1
    return count


@function("struct hostlist * -> int")
def hostlist_count(hl: Any) -> int:
    """The number of hosts: hostlist.h."""
    return 0 if hl is NULL else len(hl.hosts)


@function("struct hostlist * -> void")
def hostlist_sort(hl: Hostlist) -> None:
    """Sort a list: hostlist.h."""
    hl.hosts.sort(key=host_order)


@function("struct hostlist * -> void")
def hostlist_uniq(hl: Hostlist) -> None:
    """Sort a list, and remove duplicates: hostlist.h."""
    hl.hosts = sorted(dict.fromkeys(hl.hosts), key=host_order)


@function("struct hostlist * -> char *")
def hostlist_first(hl: Hostlist) -> Any:
    """The first host: hostlist.h."""
    return _at(hl, 0)


@function("struct hostlist * -> char *")
def hostlist_last(hl: Hostlist) -> Any:
    """The last host: hostlist.h."""
    return _at(hl, max(len(hl.hosts) - 1, 0))


@function("struct hostlist * -> char *")
def hostlist_next(hl: Hostlist) -> Any:
    """Move the cursor to the next host, and return that host: hostlist.h."""
    return _at(hl, hl.cursor + 1)


@function("struct hostlist * -> char *")
def hostlist_current(hl: Hostlist) -> Any:
    """The host at the cursor: hostlist.h."""
    return _at(hl, hl.cursor)


def _at(hl: Hostlist, position: int) -> Any:
    hl.cursor = min(position, len(hl.hosts))
    return chars(hl.hosts[position]) if position < len(hl.hosts) else NULL


@function("struct hostlist * -> int")
def hostlist_remove_current(hl: Hostlist) -> int:
    """Remove the host at the cursor: hostlist.h."""
    if hl.cursor >= len(hl.hosts):
        return 0
    del hl.hosts[hl.cursor]
    return 1


@function("void * -> void")
def free(ptr: Any) -> None:
    """Do nothing, because Python frees the memory: free(3)."""
