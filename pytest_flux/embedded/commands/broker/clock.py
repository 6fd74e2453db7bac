"""`flux clock`: show and change the time of an instance started with ``flux-start --clock`` (not in flux-core)."""

from __future__ import annotations

import errno
import math
import os
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.commands.command import Command, CommandError, Context, reason
from pytest_flux.embedded.commands.dates import parse_iso_or_date
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.stdlog import format_timestamp

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

_NO_CLOCK = "this instance uses the system clock (start it with: flux-start --broker=embedded --clock=manual)"


def _ask(flux: Flux, method: str, payload: dict[str, Any] | None = None) -> dict[str, Any]:
    rpc = flux.rpc(f"clock.{method}", payload or {}, nodeid=0)
    try:
        return rpc.get()
    except FluxError as error:
        if error.errnum == errno.ENOSYS:
            raise CommandError(_NO_CLOCK) from None
        raise CommandError(reason(error)) from None


def _print_time(seconds: float, *, raw: bool) -> None:
    if raw:
        print(f"{seconds:.6f}")
    else:
        # Print the time like datetime.isoformat(). datetime itself ends in the year 9999; mock jobs may end later.
        print(f"{format_timestamp(seconds).removesuffix('Z').removesuffix('.000000')}+00:00")


def now(options: Options, context: Context) -> int:
    """Print the instance's time."""
    with context.open() as flux:
        _print_time(_ask(flux, "now")["now"], raw=options.has("raw"))
    return 0


def advance(options: Options, context: Context) -> int:
    """Move the instance's time forward, and print it."""
    if len(options.arguments) != (0 if options.has("next") else 1):
        raise context.command.usage_error()
    with context.open() as flux:
        if options.has("next"):
            answer = _ask(flux, "next")
            if answer["next"] is None:
                raise CommandError("no timer is pending: the instance is waiting for jobs or commands")
            answer = _ask(flux, "advance", {"seconds": answer["next"] - answer["now"]})
        else:
            answer = _advance(flux, options.arguments[0])
        _print_time(answer["now"], raw=options.has("raw"))
    return 0


def _advance(flux: Flux, text: str) -> dict[str, Any]:
    try:
        seconds = parse_duration(text.removeprefix("+"))
        if seconds == math.inf:
            raise CommandError(f"{text}: cannot advance the clock by an infinite duration")
        return _ask(flux, "advance", {"seconds": 0 if _sleep_if_followed(seconds) else seconds})
    except ProtocolError:
        pass
    try:
        moment = parse_iso_or_date(text, _ask(flux, "now")["now"])
    except ValueError:
        raise CommandError(f"{text}: expected a duration such as 8h, or a time such as 2030-01-31T12:00") from None
    if _sleep_if_followed(moment - _ask(flux, "now")["now"]):
        return _ask(flux, "advance", {"seconds": 0})
    return _ask(flux, "advance", {"to": moment})


def _sleep_if_followed(seconds: float) -> bool:
    """If processes follow the clock, let their driver move it, so that they miss no deadline. False if none do."""
    from pytest_flux.environment import clock_socket, following

    if not 0 < seconds < 1e11 or not following.is_followed(os.environ):
        return False
    clock_socket.sleep_on_clock(seconds)
    return True


def holds(options: Options, context: Context) -> int:
    """Print what keeps time from jumping, one hold on each line."""
    from pytest_flux.clock.holds import Hold

    with context.open() as flux:
        for each in _ask(flux, "holds")["holds"]:
            print(Hold(*each))
    return 0


def mode(options: Options, context: Context) -> int:
    """Print the mode of the instance's clock, or change it."""
    with context.open() as flux:
        if options.arguments:
            _ask(flux, "mode", {"mode": options.arguments[0]})
        else:
            print(_ask(flux, "now")["mode"])
    return 0


def follow(options: Options, context: Context) -> int:
    """Run a command, and let all its Python processes follow the clock."""
    from pytest_flux.clock.clock import follow_waits
    from pytest_flux.clock.errors import ClockError, NothingDue
    from pytest_flux.embedded.foreground import run_in_foreground

    with context.open() as flux:
        if _ask(flux, "now")["mode"] == "shared":
            raise CommandError("only the outermost instance can move the clock")
        uri = flux.uri
    stretch = options.duration("stretch", 0.0) if options.get("stretch") else options.has("stretch")
    try:
        with follow_waits(uri, options.duration("timeout", 60.0), stretch=stretch, processes=True):
            return run_in_foreground(options.arguments)
    except NothingDue:
        raise CommandError("the command is waiting, but nothing more is due in the instance") from None
    except (ClockError, ValueError) as error:
        raise CommandError(str(error)) from None


_RAW = Option("raw", "r", usage="Print seconds since the epoch, as in event logs")

COMMANDS = (
    Command(
        "flux clock",
        usage="now|advance|holds|mode|follow",
        summary="Show or advance the instance's clock. This command is not part of flux-core.",
        subcommands=(
            Command("flux clock now", now, nargs=0, options=(_RAW,), summary="Print the time"),
            Command(
                "flux clock advance",
                advance,
                usage="[OPTIONS] DURATION|TIME",
                options=(Option("next", "n", usage="Advance to the next timer"), _RAW),
                summary="Advance the clock, and wait for the timers that expire",
            ),
            Command("flux clock holds", holds, nargs=0, summary="List what keeps time from jumping"),
            Command(
                "flux clock mode",
                mode,
                nargs=(0, 1),
                usage="[manual|auto]",
                summary="Print or set the mode: manual (time stands still) or auto (time jumps to the next timer)",
            ),
            Command(
                "flux clock follow",
                follow,
                usage="[OPTIONS] [COMMAND...]",
                options=(
                    Option(
                        "stretch",
                        argument="DURATION",
                        optional=True,
                        usage="Lengthen repeated waits of up to DURATION (default: Python's waits of under 1s)",
                    ),
                    Option(
                        "timeout",
                        argument="DURATION",
                        usage="Fail if an idle process holds the clock to real time for this long (default: 60s)",
                    ),
                ),
                summary="Run a command, and let all its Python processes follow the clock",
            ),
        ),
    ),
)
