"""Logging: flux-core's ``flog.c``."""

from __future__ import annotations

import sys
from typing import Any

from pytest_flux.client.waiting import followed_time
from pytest_flux.embedded.bindings.ffi import NULL, chars, ffi, text
from pytest_flux.embedded.bindings.handle import Handle, send
from pytest_flux.embedded.bindings.library import function
from pytest_flux.embedded.bindings.message import request
from pytest_flux.embedded.bindings.rpc import get_attribute
from pytest_flux.protocol.stdlog import LogEntry, encode_entry, format_timestamp, severity_name, split_text
from pytest_flux.system.unpatched import os

_USER = 0
"""The syslog facility "user-level": RFC 5424, section 6.2.1."""

_ERR = 3


class _Context:
    """The program, process and host that a handle writes into its log entries."""

    def __init__(self) -> None:
        # As in flux-core, the default is the name of the executable, which is the Python interpreter.
        self.appname = os.path.basename(sys.executable or "python")
        self.procid = str(os.getpid())
        self.hostname = ""


def _context(handle: Handle) -> _Context:
    context = handle.aux.get("log")
    if context is None:
        context = handle.aux["log"] = _Context()
    assert isinstance(context, _Context)
    return context


@function("flux_t *, int, char *, ... -> int")
def flux_log(h: Any, level: int, fmt: Any, *_: Any) -> int:
    """Log a text, with one entry for each line: flux_log(3). Percent signs in the text are not special."""
    message = text(NULL if fmt is None else fmt)
    if message is None:
        raise TypeError("initializer for ctype 'char *' must be a cdata pointer, not NoneType")
    if h is NULL or h is None:
        print(f"{severity_name(level & 7)}: {message}", file=sys.stderr)
        return 0
    context = _context(h)
    if not context.hostname and h.wire.fileno() >= 0:
        context.hostname = get_attribute(h, "rank") or ""
    for line in split_text(message):
        entry = LogEntry(
            level & 7,
            _USER,
            format_timestamp(followed_time().time()),
            context.hostname,
            context.appname,
            context.procid,
            line,
        )
        if send(h, request(b"log.append", encode_entry(entry))) < 0:
            return -1
    return 0


@function("flux_t *, char *, ... -> void")
def flux_log_error(h: Any, fmt: Any, *_: Any) -> None:
    """Log a text, followed by the message for errno: flux_log(3)."""
    flux_log(h, _ERR, chars(f"{text(fmt)}: {os.strerror(ffi.errno)}"))


@function("flux_t *, char * -> void")
def flux_log_set_appname(h: Handle, s: Any) -> None:
    """Set the program name in a handle's log entries: flux_log(3)."""
    _context(h).appname = text(s) or ""


@function("flux_t *, char * -> void")
def flux_log_set_procid(h: Handle, s: Any) -> None:
    """Set the process id in a handle's log entries: flux_log(3)."""
    _context(h).procid = text(s) or ""


@function("flux_t *, char * -> void")
def flux_log_set_hostname(h: Handle, s: Any) -> None:
    """Set the host name in a handle's log entries: flux_log(3)."""
    _context(h).hostname = text(s) or ""


@function("int -> char *")
def flux_strerror(errnum: int) -> bytes:
    """The message for an errno: flux_log(3)."""
    return chars(os.strerror(errnum))
