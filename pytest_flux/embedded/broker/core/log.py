"""The log of one broker: lines in memory, and copies to standard error, a file, or rank 0.

The rules are those of flux-core (flux-broker-attributes(7), LOGGING). The broker's own lines up to ``log-level``
are kept in a ring buffer. ``log-critical-level``, ``log-stderr-level`` and ``log-stderr-mode`` determine what goes to
standard error. Lines up to ``log-forward-level`` are sent to rank 0, which alone writes ``log-filename``.

No function here may log an error: if a line cannot be written, it is lost. A full disk, or a pipe that is closed or
full, must not stop a broker.
"""

from __future__ import annotations

import errno
import os
import pwd
import sys
from collections import deque
from collections.abc import Callable
from typing import Final, TextIO

from pytest_flux.embedded.broker.core.attributes import Attributes, parse_integer
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.stdlog import (
    LOG_CRIT,
    LOG_DEBUG,
    LOG_ERR,
    LOG_INFO,
    LogEntry,
    decode_entry,
    encode_entry,
    format_stderr,
    format_timestamp,
    severity_name,
    split_text,
)
from pytest_flux.reactor.clock import Clock
from pytest_flux.system.current_process import write_all

_RING_SIZE: Final = 1024
# Negative levels are valid: they hide all messages.
_LEVELS: Final = range(-(2**31), LOG_DEBUG + 1)
_INVALID: Final = os.strerror(errno.EINVAL)


class BrokerLog:
    """The log of one broker.

    It can be used immediately. Until :meth:`initialize` is called, the rank is unknown, and lines are only printed,
    with the host name instead of the rank. The default of ``stderr`` is the process's standard error.
    """

    def __init__(self, attributes: Attributes, stderr: TextIO | None = None, clock: Clock | None = None) -> None:
        self._attributes = attributes
        self._clock = Clock() if clock is None else clock
        self._stderr = stderr
        self._rank: int | None = None
        self._forward: Callable[[bytes], None] | None = None
        self._level = self._stderr_level = self._critical_level = LOG_DEBUG
        self._forward_level = self._syslog_level = LOG_DEBUG
        self._local = False
        self._ring: deque[bytes] = deque()
        self._file: int | None = None
        self._syslog: SystemLog | None = None
        self._followers: list[Callable[[bytes], None]] = []
        self._count = self._received_local = self._received_remote = 0

    def initialize(self, rank: int, forward: Callable[[bytes], None]) -> None:
        """Start logging by the ``log-*`` attributes. Those that are not set get their defaults.

        ``forward`` sends a line to the parent; rank 0 never calls it. Raises FluxError if an attribute's value is
        invalid, or the log file cannot be opened. The caller then logs two lines, as Flux does: the error's text at
        level ``err``, and ``Error initializing logging: `` with the errno's text at level ``crit``.
        """
        attributes = self._attributes
        if rank > 0:
            # Only rank 0 writes a file; on other ranks the attribute is empty.
            attributes.delete("log-filename")
            attributes.set("log-filename", None)
        self._level = self._register_number("log-level", LOG_DEBUG)
        self._stderr_level = self._register_number("log-stderr-level", LOG_ERR)
        self._forward_level = self._register_number("log-forward-level", LOG_ERR)
        self._critical_level = self._register_number("log-critical-level", LOG_CRIT)
        self._syslog_level = self._register_number("log-syslog-level", LOG_ERR)
        ring_size = self._register_number("log-ring-size", _RING_SIZE, range(2**63))
        use_syslog = self._register_syslog_enable()
        mode = attributes.setdefault("log-stderr-mode", "leader")
        if mode not in {"leader", "local"}:
            raise FluxError(errno.EINVAL, f"getattr log-stderr-mode: {_INVALID}")
        filename = attributes.get("log-filename")
        if filename is not None:
            self._file = open_log_file(filename)
        self._local = mode == "local"
        self._ring = deque(maxlen=ring_size)
        self._syslog = SystemLog(attributes) if use_syslog else None
        self._rank = rank
        self._forward = forward

    def write(self, severity: int, text: str, appname: str = "broker") -> None:
        """Log a message of this broker. Each line of the message becomes an entry."""
        rank = self._attributes.get("hostname") if self._rank is None else str(self._rank)
        timestamp = format_timestamp(self._clock.time())
        for line in split_text(text):
            # Do not cache the pid: the broker may have been forked since the last line.
            entry = LogEntry(severity, 0, timestamp, rank or "-", appname, str(os.getpid()), line.partition("\0")[0])
            self._take(encode_entry(entry), entry)

    def append(self, line: bytes) -> None:
        """Log a line from the ``log.append`` request of a client or a child."""
        line = line.partition(b"\0")[0]
        entry = _decode(line)
        if entry is not None and self._clock.is_virtual:
            # Replace the client's system time by the instance's time.
            entry = entry._replace(timestamp=format_timestamp(self._clock.time()))
            line = encode_entry(entry)
        self._take(line, entry)

    def _take(self, line: bytes, entry: LogEntry | None) -> None:
        if self._rank is None:
            self._append_early(line, entry)
            return
        severity = LOG_INFO if entry is None else entry.severity
        printed = False
        if entry is not None and entry.rank == str(self._rank):
            self._received_local += 1
            if severity <= self._level:
                self._add_to_ring(line)
            printed = severity <= self._critical_level or (self._local and severity <= self._stderr_level)
        else:
            self._received_remote += 1
        if printed:
            self._print(line, entry, local=self._local)
        if self._rank == 0:
            if self._file is not None:
                write_all(self._file, format_line(line, entry, local=False))
            if not printed and not self._local and severity <= self._stderr_level:
                self._print(line, entry, local=False)
        elif self._forward is not None and severity <= self._forward_level:
            self._forward(line)
        if self._syslog is not None and severity <= self._syslog_level:
            self._syslog.write(severity, line, entry)

    def lines(self) -> list[bytes]:
        """The lines in memory, the oldest first."""
        return list(self._ring)

    def clear(self) -> None:
        """Forget the lines in memory."""
        self._ring.clear()

    def add_follower(self, callback: Callable[[bytes], None]) -> None:
        """Call ``callback`` with each new line that is kept in memory."""
        self._followers.append(callback)

    def set_attribute(self, name: str, value: str) -> None:
        """Carry out a ``log.setattr`` request. Raises FluxError(EINVAL).

        Numbers above 7 are refused. So are values that are not numbers, although flux-core reads them as 0.
        """
        if name != "log-stderr-level":
            raise FluxError(errno.EINVAL, "unknown log attribute")
        level = parse_integer(value)
        if level is None or level > LOG_DEBUG:
            raise FluxError(errno.EINVAL, "invalid level")
        self._stderr_level = level

    def stats(self) -> dict[str, int]:
        """The answer of ``log.stats-get``.

        It has the number of lines in memory, of all lines, of those from this broker, and of those from other
        brokers.
        """
        return {
            "ring-used": len(self._ring),
            "count": self._count,
            "local": self._received_local,
            "remote": self._received_remote,
        }

    def close(self) -> None:
        """Close the log file. Lines are still accepted, because a broker logs until it exits."""
        if self._file is not None:
            os.close(self._file)
            self._file = None

    def _append_early(self, line: bytes, entry: LogEntry | None) -> None:
        level = parse_integer(self._attributes.get("log-stderr-level"))
        # While the level is unset or invalid, print everything.
        if entry is None or level is None or level > LOG_DEBUG or entry.severity <= level:
            self._print(line, entry, local=self._attributes.get("log-stderr-mode") == "local")

    def _add_to_ring(self, line: bytes) -> None:
        if self._ring.maxlen == 0:
            return
        self._ring.append(line)
        self._count += 1
        for callback in self._followers:
            try:
                callback(line)
            except Exception:  # noqa: BLE001 - logging it would lead here again
                continue

    def _print(self, line: bytes, entry: LogEntry | None, *, local: bool) -> None:
        stream: TextIO | None = self._stderr or sys.stderr
        if stream is not None:
            write_stream(stream, format_line(line, entry, local=local))

    def _register_number(self, name: str, default: int, valid: range = _LEVELS) -> int:
        number = parse_integer(self._attributes.setdefault(name, str(default)))
        if number is None or number not in valid:
            raise FluxError(errno.EINVAL, f"{name}: {_INVALID}")
        return number

    def _register_syslog_enable(self) -> bool:
        enable = parse_integer(self._attributes.setdefault("log-syslog-enable", "0"))
        if enable is None:
            raise FluxError(errno.EINVAL, f"getattr log-syslog-enable: {_INVALID}")
        if enable not in {0, 1}:
            raise FluxError(errno.EINVAL, "log-syslog-enable: value must be 0 or 1")
        return enable == 1


def _decode(line: bytes) -> LogEntry | None:
    try:
        return decode_entry(line)
    except ProtocolError:
        return None


class SystemLog:
    """The system's log. Each line begins with ``user@jobid-path``, because many instances may share one syslog."""

    def __init__(self, attributes: Attributes) -> None:
        import syslog

        self._attributes = attributes
        try:
            self._user = pwd.getpwuid(os.geteuid()).pw_name
        except KeyError:
            self._user = "unknown"
        self._send = syslog.syslog
        syslog.openlog("flux", syslog.LOG_NDELAY | syslog.LOG_PID, syslog.LOG_USER)

    def write(self, severity: int, line: bytes, entry: LogEntry | None) -> None:
        """Send a line to syslog. ``entry`` is the decoded line, or None if it is not a log line."""
        if entry is None:
            text = line.decode("utf-8", "backslashreplace")
        else:
            text = f"{entry.appname}.{severity_name(entry.severity)}[{entry.rank}]: {entry.text}"
        # Escape bytes that are not UTF-8: syslog accepts only text.
        text = text.encode("utf-8", "backslashreplace").decode()
        self._send(severity & 7, f"{self._prefix()} {text}")

    def _prefix(self) -> str:
        prefix = f"{self._user}@{self._attributes.get('jobid-path') or 'unknown'}"
        return prefix if len(prefix) < 32 else prefix[:28] + "..."


def format_line(line: bytes, entry: LogEntry | None, *, local: bool) -> bytes:
    """Format a line for printing. Text that is not a log line is not changed."""
    if entry is None:
        return line + b"\n"
    return format_stderr(entry, local=local).encode("utf-8", "surrogateescape") + b"\n"


def open_log_file(path: str) -> int:
    """Open the file ``log-filename`` for appending. Raises FluxError."""
    try:
        return os.open(path, os.O_CREAT | os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC, 0o600)
    except OSError as error:
        number = error.errno or errno.EIO
        raise FluxError(number, f"Error opening logfile {path}: {os.strerror(number)}") from None


def write_stream(stream: TextIO, data: bytes) -> None:
    """Print a line with a single write, because all brokers of an instance share their standard error.

    This bypasses the stream's buffer. A line that cannot be written would stay in the buffer, and fail again when
    Python exits.
    """
    try:
        descriptor = stream.fileno()
    except OSError, ValueError:  # in a test or a debugger, the stream may not be a real file
        descriptor = -1
    try:
        if descriptor < 0:
            stream.write(data.decode("utf-8", "backslashreplace"))
        stream.flush()
    except OSError, ValueError:
        pass
    if descriptor >= 0:
        write_all(descriptor, data)
