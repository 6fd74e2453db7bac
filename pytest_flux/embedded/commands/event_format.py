"""Format events and traced messages as lines of text, for humans or for programs."""

from __future__ import annotations

import errno
import json
import sys
import time

from pytest_flux.embedded.commands.command import COLOR, CommandError, wants_color
from pytest_flux.protocol.json_value import compact
from pytest_flux.protocol.message import CONTROL, EVENT, REQUEST, RESPONSE
from pytest_flux.protocol.options import Option, split_commas
from pytest_flux.protocol.size import format_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.commands.command import Context
    from pytest_flux.protocol.options import Options

OPTIONS = (
    Option("format", "f", "FORMAT", usage="text or json"),
    Option("time-format", "T", "FORMAT", usage="raw, iso, offset or human"),
    Option("human", "H", usage="Print human-readable timestamps"),
)
"""The options of commands that print an event log."""

_RESET = "\033[0m"
_BOLD = "\033[1m"
_RED, _GREEN, _YELLOW, _BLUE, _MAGENTA, _GRAY = (f"\033[3{number}m" for number in (1, 2, 3, 4, 5, 7))
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class HumanTimes:
    """Formats times for humans: the full time in the first line of a minute, then the seconds since that line.

    With ``delta``, the seconds count from the previous line; with ``of_minute``, from the start of the minute.
    """

    def __init__(self, *, delta: bool = False, of_minute: bool = False) -> None:
        self._delta = delta
        self._of_minute = of_minute
        self._minute: tuple[int, ...] = ()
        self._reference = 0.0

    def format(self, timestamp: float) -> tuple[str, bool]:
        """Return the text for a time, and whether a new minute has begun since the previous call."""
        minute = tuple(time.localtime(timestamp)[:5])
        is_new = minute != self._minute
        if is_new:
            _, month, day, hour, minutes = self._minute = minute
            text = f"[{_MONTHS[month - 1]}{day:02} {hour:02}:{minutes:02}]"
        else:
            text = f"[{timestamp - self._reference:+11.6f}]"
        if self._delta or (is_new and not self._of_minute):
            self._reference = timestamp
        elif is_new:
            self._reference = timestamp - timestamp % 60
        return text, is_new


class EventFormatter:
    """Formats the events of one log, in order.

    ``timestamps`` are "raw" (seconds since the epoch), "iso" (ISO 8601, local time), "offset" (seconds since the
    first event) or "human" (see :class:`HumanTimes`). ``unformatted`` events are printed as JSON (RFC 18).
    ``zone_colon`` is the text between hours and minutes of a time zone.
    """

    def __init__(
        self,
        *,
        unformatted: bool = False,
        timestamps: str = "raw",
        color: bool = False,
        offset_width: int = 0,
        zone_colon: str = ":",
    ) -> None:
        self._unformatted = unformatted
        self._timestamps = timestamps
        self._color = color
        self._offset_width = offset_width
        self._zone_colon = zone_colon
        self._first: float | None = None
        self._human_times = HumanTimes()

    def start(self, timestamp: float) -> None:
        """Count offsets from ``timestamp``, unless an earlier call or event has set the start."""
        if self._first is None:
            self._first = timestamp

    def format(self, event: dict[str, Any]) -> str:
        """Return one line, with its newline."""
        if self._unformatted:
            return compact(event) + "\n"
        name, context = event["name"], event.get("context", {})
        color = _BOLD + _RED if name == "exception" else _YELLOW
        words = [self._timestamp(event["timestamp"]), self._paint(color, name)]
        for key, value in context.items():
            is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
            words.append(f"{self._paint(_BLUE, key)}={self._paint(_GRAY if is_number else _MAGENTA, compact(value))}")
        return " ".join(words) + "\n"

    def _timestamp(self, timestamp: float) -> str:
        if self._timestamps == "human":
            return self._human(timestamp)
        if self._timestamps == "iso":
            return self._paint(_GREEN, iso_time(timestamp, self._zone_colon))
        if self._timestamps == "offset":
            self.start(timestamp)
            timestamp -= self._first or 0.0
            return self._paint(_GREEN, f"{timestamp:{self._offset_width}.6f}")
        return self._paint(_GREEN, f"{timestamp:.6f}")

    def _human(self, timestamp: float) -> str:
        text, is_new_minute = self._human_times.format(timestamp)
        return self._paint(_BOLD + _GREEN if is_new_minute else _GREEN, text)

    def _paint(self, color: str, text: str) -> str:
        return f"{color}{text}{_RESET}" if self._color else text


def iso_time(timestamp: float, zone_colon: str) -> str:
    """Format a time as ISO 8601, with microseconds. ``zone_colon`` separates the zone's hours and minutes."""
    local = time.localtime(timestamp)
    zone = time.strftime("%z", local)
    zone = "Z" if zone == "+0000" else f"{zone[:3]}{zone_colon}{zone[3:]}"
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', local)}.{int((timestamp - int(timestamp)) * 1e6):06}{zone}"


# `flux module trace` and `flux overlay trace` print the messages that a broker sends and receives.

TRACE_OPTIONS = (
    Option("full", "f", usage="Print JSON message payloads"),
    Option("type", "t", "TYPE,...", usage="Only messages of these types: request, response, event, control"),
    COLOR,
    Option("human", "H", usage="Print human-readable timestamps"),
    Option("delta", "d", usage="With --human, show the time between messages"),
)
_TYPES = {"request": REQUEST, "response": RESPONSE, "event": EVENT, "control": CONTROL}
_SIGNS = {REQUEST: ">", RESPONSE: "<", EVENT: "e", CONTROL: "c"}
_COLORS = {EVENT: "\033[33m", REQUEST: "\033[01;34m", RESPONSE: "\033[36m", CONTROL: "\033[1m"}
_FAILED, _TIME, _MINUTE = "\033[1m\033[31m", "\033[32m", "\033[1m\033[32m"


def trace(topic: str, request: dict[str, Any], options: Options, context: Context, *, width: int = 0) -> int:
    """Print messages from the service ``topic`` until a signal arrives. Module names take ``width`` columns."""
    if options.has("delta") and not options.has("human"):
        raise CommandError("--delta can only be used with --human")
    request |= {"typemask": _mask(options), "full": options.has("full")}
    color = wants_color(options, context)
    # flux-core accepts --delta here, but ignores it.
    human = HumanTimes(delta=options.has("delta"), of_minute=True) if options.has("human") else None
    with context.open() as flux:
        rpc = flux.rpc(topic, request, streaming=True)
        while True:
            message = rpc.get()
            moment = message["timestamp"]
            stamp, is_new_minute = human.format(moment) if human else (_iso_milliseconds(moment), False)
            failed = message["type"] == RESPONSE and message.get("errnum")
            shade = _FAILED if failed else _COLORS.get(message["type"], "")
            line = "\n".join((_describe(message, width), *_payload(message)))
            if color:
                start = _MINUTE if is_new_minute else _TIME
                stamp, line = f"{start}{stamp}{_RESET}", f"{shade}{line}{_RESET}"
            sys.stdout.write(f"{stamp} {' ' if human else ''}{line}\n")
            sys.stdout.flush()


def _mask(options: Options) -> int:
    mask = 0
    for name in (name for text in options.all("type") for name in split_commas(text)):
        if name not in _TYPES:
            raise CommandError(f"valid types: {', '.join(_TYPES)}")
        mask |= _TYPES[name]
    return mask


def _describe(message: dict[str, Any], width: int) -> str:
    name, rank = message.get("name"), message.get("rank", -1)
    if name:
        who = f"{name:>{width}} {message['prefix']}"
    else:
        who = f"{message['prefix']} {'*' if rank < 0 else rank}"
    text = f"{who} {_SIGNS.get(message['type'], '?')} {message['topic']} [{format_size(message['payload_size'])}]"
    if message["type"] != RESPONSE:
        return text
    errnum = message.get("errnum", 0)
    return f"{text} {errno.errorcode.get(errnum, f'errno {errnum}') if errnum else 'success'}"


def _payload(message: dict[str, Any]) -> list[str]:
    if message.get("errnum"):
        return [message["errstr"]] if message.get("errstr") else []
    payload = message.get("payload")
    return [] if payload is None else [json.dumps(payload, indent=2)]


def _iso_milliseconds(timestamp: float) -> str:
    moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.localtime(timestamp))
    return f"{moment}.{int(timestamp % 1 * 1000):03d}"
