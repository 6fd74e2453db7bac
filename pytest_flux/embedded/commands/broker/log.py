"""`flux dmesg` and `flux logger`: print, clear and write the broker's log."""

from __future__ import annotations

import calendar
import errno
import os
import sys
import time
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import (
    COLOR,
    Command,
    CommandError,
    Context,
    explaining,
    reason,
    wants_color,
)
from pytest_flux.embedded.commands.event_format import HumanTimes
from pytest_flux.embedded.text_file import read_stdin_bytes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.stdlog import (
    SEVERITY_NAMES,
    LogEntry,
    decode_entry,
    encode_entry,
    format_timestamp,
    severity_name,
    split_text,
)

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

DMESG_OPTIONS = (
    Option("clear", "C", usage="Clear the log without printing it"),
    Option("read-clear", "c", usage="Clear the log after printing it"),
    Option("follow", "f", usage="Follow new messages as they are logged"),
    Option("new", "n", usage="Show only new messages"),
    Option("human", "H", usage="Print human-readable timestamps"),
    Option("delta", "d", usage="With --human, show the time between messages"),
    COLOR,
)

_RESET = "\x1b[0m"
_NAME = "\x1b[33m"
_TIME = "\x1b[32m"
_TIME_BREAK = "\x1b[1m\x1b[32m"
_COLORS = ("\x1b[7m\x1b[31m", "\x1b[7m\x1b[31m", "\x1b[1m\x1b[31m", "\x1b[31m", "\x1b[1m", "", "", "\x1b[34m")


class Printer:
    """Formats log lines according to the options. For human times, it remembers the previous line."""

    def __init__(self, *, color: bool, human: bool, delta: bool) -> None:
        self._color = color
        self._human = human
        self._times = HumanTimes(delta=delta)

    def format(self, line: str) -> str:
        """Return the line to print, without a newline."""
        try:
            entry = decode_entry(line)
        except ProtocolError:
            return line
        stamp = self._format_human(entry.timestamp) if self._human else self._paint(_TIME, iso_time(entry.timestamp))
        level = severity_name(entry.severity)
        name = self._paint(_NAME, f"{entry.appname}.{level}[{entry.rank if entry.rank.isdecimal() else 0}]")
        start = _COLORS[entry.severity] if self._color and entry.severity < len(_COLORS) else ""
        return f"{stamp} {name}: {start}{entry.text}{_RESET if self._color else ''}"

    def _paint(self, color: str, text: str) -> str:
        return f"{color}{text}{_RESET}" if self._color else text

    def _format_human(self, stamp: str) -> str:
        parsed = parse_stamp(stamp)
        if parsed is None:
            return self._paint(_TIME, f"[{stamp}]")
        text, is_new_minute = self._times.format(sum(parsed))
        return self._paint(_TIME_BREAK if is_new_minute else _TIME, text)


def parse_stamp(stamp: str) -> tuple[int, float] | None:
    """Parse ``2026-11-22T11:53:07.508577Z``. Return whole seconds since the epoch and the fraction, or None."""
    whole, _, fraction = stamp.removesuffix("Z").partition(".")
    try:
        seconds = calendar.timegm(time.strptime(whole, "%Y-%m-%dT%H:%M:%S"))
        return seconds, float(f"0.{fraction}") if fraction else 0.0
    except ValueError:
        return None


def iso_time(stamp: str) -> str:
    """Convert a UTC time to local time with the zone's offset. If the local zone is UTC, return the same text."""
    parsed = parse_stamp(stamp)
    if parsed is None:
        return stamp
    local = time.localtime(parsed[0])
    offset = time.strftime("%z", local)
    if offset == "+0000":
        return stamp
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', local)}.{parsed[1] * 1e6:06.0f}{offset[:3]}:{offset[3:]}"


def dmesg(options: Options, context: Context) -> int:
    """Print the log, clear it, or both."""
    if options.arguments:
        raise CommandError("flux-dmesg accepts no free arguments")
    if options.has("delta") and not options.has("human"):
        raise CommandError("--delta can only be used with --human")
    printer = Printer(color=wants_color(options, context), human=options.has("human"), delta=options.has("delta"))
    with context.open() as flux:
        if not options.has("clear"):
            _print_log(flux, printer, follow=options.has("follow"), new=options.has("new"))
        if options.has("clear") or options.has("read-clear"):
            with explaining("log.clear"):
                flux.rpc("log.clear").get()
    return 0


def _print_log(flux: Flux, printer: Printer, *, follow: bool, new: bool) -> None:
    rpc = flux.rpc("log.dmesg", {"follow": follow, "nobacklog": new}, streaming=True)
    try:
        while True:
            if not rpc.is_ready():
                sys.stdout.flush()
            print(printer.format(rpc.get_text()))
    except FluxError as error:
        if error.errnum != errno.ENODATA:
            raise CommandError(f"log.dmesg: {reason(error)}") from None


LOGGER_OPTIONS = (
    Option("severity", "s", "LEVEL", usage="emerg, alert, crit, err, warning, notice (default), info or debug"),
    Option("appname", "n", "NAME", usage="Application name (default: logger)"),
)


def logger(options: Options, context: Context) -> int:
    """Log the arguments as one message, or each line of stdin as a message."""
    severity = (options.get("severity", "notice") or "").lower()
    if severity not in SEVERITY_NAMES:
        raise CommandError("invalid severity: Use emerg|alert|crit|err|warning|notice|info|debug")
    text = " ".join(options.arguments) if options.arguments else os.fsdecode(read_stdin_bytes())
    level = SEVERITY_NAMES.index(severity)
    appname = options.get("appname", "logger") or "logger"
    with context.open() as flux:
        for line in filter(None, split_text(text)):
            entry = LogEntry(level, 0, format_timestamp(time.time()), str(flux.rank), appname, str(os.getpid()), line)
            flux.post("log.append", encode_entry(entry), flags=0)
    return 0


COMMANDS = (
    Command(
        "flux dmesg",
        dmesg,
        usage="[OPTIONS...]",
        summary="Print or clear the broker's log",
        options=DMESG_OPTIONS,
    ),
    Command(
        "flux-logger",
        logger,
        usage="[--severity LEVEL] [--appname NAME] message ...",
        options=LOGGER_OPTIONS,
        permute=True,
    ),
)
