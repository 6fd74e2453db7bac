"""`flux event`: publish events, and watch them."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, Context, naming
from pytest_flux.embedded.commands.stdio import write
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.message import Message
    from pytest_flux.protocol.options import Options

PUB_OPTIONS = (
    Option("raw", "r", usage="Treat the payload as bytes, not JSON"),
    Option("synchronous", "s", usage="Wait for the event's sequence number, and print it"),
    Option("loopback", "l", usage="Wait until the event is received back"),
    Option("private", "p", usage="Restrict the event to the instance owner"),
)
SUB_OPTIONS = (Option("count", "c", "N", usage="Stop after N events"),)


def publish(options: Options, context: Context) -> int:
    """Publish one event; the words after the topic are its payload."""
    topic, *words = options.arguments
    payload: bytes | None = None
    if words:
        # A string payload includes its NUL (RFC 3). Like flux-core, do not check whether the payload is JSON.
        payload = os.fsencode(" ".join(words)) + (b"" if options.has("raw") else b"\0")
    with context.open() as flux:
        if options.has("loopback"):
            _subscribe(flux, [topic])
        _send(flux, topic, payload, options)
        while options.has("loopback"):
            event = flux.event_recv()
            if event.topic == topic and (event.payload or None) == (payload or None):
                break
    return 0


def _send(flux: Flux, topic: str, payload: bytes | None, options: Options) -> None:
    private = options.has("private")
    if not options.has("synchronous"):
        flux.send_event(topic, payload, private=private)
        return
    with naming("publish failed"):
        print(f"seq={flux.publish(topic, payload, private=private)}", flush=True)


def subscribe(options: Options, context: Context) -> int:
    """Print events as they arrive, one in each line; all events if no topic is given."""
    count = options.integer("count", 0)
    topics = options.arguments or [""]
    with context.open() as flux:
        _subscribe(flux, topics)
        received = 0
        while count <= 0 or received < count:
            write(format_event(flux.event_recv()))
            received += 1
        for topic in topics:
            flux.unsubscribe(topic)
    return 0


def _subscribe(flux: Flux, topics: list[str]) -> None:
    with naming("flux_event_subscribe"):
        for topic in topics:
            flux.subscribe(topic)


def format_event(event: Message) -> bytes:
    """Format topic, tab and payload. Bytes of a raw payload that are not printable are replaced by dots."""
    payload = event.payload or b""
    if payload.endswith(b"\0"):
        payload = payload.rstrip(b"\0")
    else:
        payload = bytes(byte if 0x20 <= byte < 0x7F else ord(".") for byte in payload)
    return b"%s\t%s\n" % ((event.topic or "").encode(), payload)


COMMANDS = (
    Command(
        "flux-event",
        subcommands=(
            Command(
                "flux-event pub", publish, nargs=(1, None), usage="[OPTIONS] topic [payload]", options=PUB_OPTIONS
            ),
            Command("flux-event sub", subscribe, usage="[OPTIONS] [topic...]", options=SUB_OPTIONS),
        ),
    ),
)
