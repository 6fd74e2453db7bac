"""Log lines as brokers and clients exchange them: RFC 5424 section 6, as flux-core writes it.

``log.append`` requests carry ``<PRI>1 TIMESTAMP HOSTNAME APPNAME PROCID MSGID STRUCTURED-DATA TEXT``, and
``log.dmesg`` responses return it. Flux puts the rank of the sender into HOSTNAME, leaves MSGID and STRUCTURED-DATA
empty, and swaps severity and facility in PRI: PRI is severity * 8 + facility, although RFC 5424 section 6.2.1 has
facility * 8 + severity. So an informational line starts with ``<48>``.
"""

from __future__ import annotations

import re
import time
from typing import NamedTuple

from pytest_flux.protocol.errors import ProtocolError

# Severities (RFC 5424 section 6.2.1), under the names that Flux gives them.
LOG_EMERG = 0
LOG_CRIT = 2
LOG_ERR = 3
LOG_WARNING = 4
LOG_NOTICE = 5
LOG_INFO = 6
LOG_DEBUG = 7

SEVERITY_NAMES = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
"""The name of each severity, by its number."""


def severity_name(severity: int) -> str:
    """``info`` for 6; ``-`` for a number that is not a severity, as in flux-core."""
    return SEVERITY_NAMES[severity] if 0 <= severity < len(SEVERITY_NAMES) else "-"


#: The longest header: the sum of the limits of RFC 5424 section 6.
MAX_HEADER = 508

# The limits of the fields that senders choose freely.
_MAX_HOSTNAME = 255
_MAX_APPNAME = 48
_MAX_PROCID = 128

_NIL = "-"
# Compile this pattern only at first use: that takes 1 ms, and few processes read log lines.
_HEADER = r"<([0-9]{1,5})>[0-9]{1,3} ([^ ]+) ([^ ]+) ([^ ]+) ([^ ]+) [^ ]+ "
_TIMESTAMP = r"(?a)(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,6})\d*)?Z"
# Replace these characters in header fields: blanks and control characters would shift the fields after them.
_UNFIT = dict.fromkeys([*range(0x21), 0x7F], "_")


class LogEntry(NamedTuple):
    """One log line.

    ``timestamp`` is UTC as :func:`format_timestamp` writes it, or ``-``. ``rank`` is a decimal rank, or a host
    name if the sender did not know its rank yet. Bytes of ``text`` that are not UTF-8 are surrogates, as from
    ``os.fsdecode``, so that a line can be passed on unchanged.
    """

    severity: int
    facility: int
    timestamp: str
    rank: str
    appname: str
    procid: str
    text: str


def format_timestamp(now: float) -> str:
    """``now``, in seconds since the epoch, as ``2026-11-22T11:45:39.104527Z``."""
    seconds, microseconds = divmod(round(now * 1_000_000), 1_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{microseconds:06d}Z"


def split_text(text: str) -> list[str]:
    """Split a text into lines, each of which is logged as one entry.

    Blank lines and the final newline are dropped. An empty text is still one entry. As in flux-core, a text
    that begins with a blank line gives an empty first entry.
    """
    first, *others = text.replace("\r", "\n").split("\n")
    return [first, *filter(None, others)]


def encode_entry(entry: LogEntry) -> bytes:
    """The line for ``entry``. Header fields are cut to the format's limits; line ends after the text are dropped."""
    header = (
        f"<{entry.severity << 3 | entry.facility & 7}>1 {_field(entry.timestamp, 32)}"
        f" {_field(entry.rank, _MAX_HOSTNAME)} {_field(entry.appname, _MAX_APPNAME)}"
        f" {_field(entry.procid, _MAX_PROCID)} {_NIL} {_NIL} "
    )
    return (header + entry.text.rstrip("\r\n")).encode("utf-8", "surrogateescape")


def decode_entry(line: bytes | str) -> LogEntry:
    """The parts of ``line``.

    Raises ProtocolError if the line does not begin with a complete header. Callers then treat it as plain text.
    """
    text = line.decode("utf-8", "surrogateescape") if isinstance(line, bytes) else line
    match = re.match(_HEADER, text)
    if match is None:
        raise ProtocolError("not a log line", ascii(text[:80]))
    if match.end() > MAX_HEADER:
        raise ProtocolError(f"log line with a header of more than {MAX_HEADER} bytes", ascii(text[:80]))
    priority = int(match[1])
    start = _after_structured_data(text, match.end())
    return LogEntry(priority >> 3, priority & 7, match[2], match[3], match[4], match[5], text[start:])


def format_stderr(entry: LogEntry, *, local: bool) -> str:
    """``entry`` as a broker prints it, without a line end.

    The form is ``Nov 22 11:45:39.104527 UTC 2026 broker.info[0]: text``, in the local time zone. If ``local``, it is
    ``<6>broker.info[0]: text``, which systemd's journal reads from standard error; the journal adds the time itself.
    """
    body = f"{entry.appname}.{severity_name(entry.severity)}[{entry.rank}]: {entry.text}"
    return f"<{entry.severity}>{body}" if local else f"{_local_time(entry.timestamp)} {body}"


def _field(value: str, limit: int) -> str:
    return value[:limit].translate(_UNFIT) or _NIL


def _after_structured_data(text: str, start: int) -> int:
    """Where the message begins: after the first space outside of brackets (RFC 5424 section 6.3)."""
    depth = 0
    for position in range(start, len(text)):
        character = text[position]
        if character == "[":
            depth += 1
        elif character == "]":
            depth -= 1
        elif character == " " and depth == 0:
            return position + 1
    raise ProtocolError("log line has unterminated structured data", ascii(text[:80]))


def _local_time(timestamp: str) -> str:
    match = re.fullmatch(_TIMESTAMP, timestamp)
    if match is None:
        return timestamp
    # Import late: the launcher imports this module at every start.
    from datetime import datetime, timezone

    try:
        local = datetime.fromisoformat(match[1]).replace(tzinfo=timezone.utc).astimezone()
    except (ValueError, OverflowError, OSError):  # for example month 13, or a year unknown to the C library
        return timestamp
    microseconds = (match[2] or "").ljust(6, "0")
    return f"{local:%b %d %H:%M:%S}.{microseconds} {local:%Z %Y}"
