"""`flux start`, `broker`, `shutdown`, `startlog` and `uptime`: start and stop an instance, show how long it runs."""

from __future__ import annotations

import errno
import os
import sys
import time
from typing import TYPE_CHECKING, Any

from pytest_flux.client.handle import instance_time
from pytest_flux.client.kvs import SYNC, Kvs
from pytest_flux.embedded.commands.broker.attr import find_attribute
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, naming, reason
from pytest_flux.embedded.commands.dates import brief_duration
from pytest_flux.embedded.commands.jobs.job_record import user_name
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog, encode_event, make_event
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.options import Option
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_INFO, LOG_WARNING

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.protocol.options import Options


def start(options: Options, context: Context) -> int:
    """Start an instance as `flux-start` does."""
    from pytest_flux.launcher.flux_start import run

    return run(options.arguments)


def broker(options: Options, context: Context) -> int:
    """Run an embedded broker."""
    from pytest_flux.embedded.broker.main import main

    return main(options.arguments)


SHUTDOWN_OPTIONS = (
    Option("skip-gc", usage="Skip KVS garbage collection, even if it is configured"),
    Option("gc", usage="Garbage collect the KVS (same as --dump=auto)"),
    Option("dump", argument="PATH", usage="Write the KVS to an archive"),
    Option("background", usage="Return immediately"),
    Option("quiet", usage="Print only warnings and errors"),
    Option("verbose", "v", "[LEVEL]", optional=True, usage="1: print all messages"),
    Option("yes", "y", usage="Answer every question with yes"),
    Option("no", "n", usage="Answer every question with no"),
)
_DUMP = "content.dump"


def shutdown(options: Options, context: Context) -> int:
    """Shut the instance down, and print the log of its root broker until the end."""
    if options.has("quiet"):
        level = LOG_WARNING
    elif options.integer("verbose", 0):
        level = LOG_DEBUG
    else:
        level = LOG_INFO
    with context.open(_find_uri(options), "error connecting to Flux") as flux:
        _configure_dump(flux, options, context)
        streaming = not options.has("background")
        # Send the request to the nearest broker. Any broker except the root refuses it instead of forwarding it.
        rpc = flux.rpc("shutdown.start", {"loglevel": level}, streaming=streaming)
        try:
            while streaming:
                sys.stderr.write(rpc.get()["log"])
                sys.stderr.flush()
            rpc.get()
        except FluxError as error:
            if error.errnum != errno.ENODATA:
                raise
    return 0


def _find_uri(options: Options) -> str | None:
    if not options.arguments:
        return None
    from pytest_flux.client.uri import resolve_argument

    target = options.arguments[0]
    try:
        return resolve_argument(target)
    except (OSError, ValueError) as error:
        # Begin the message with `flux-uri`, because flux-core runs `flux uri` here.
        sys.stderr.write(f"flux-uri: ERROR: {getattr(error, 'strerror', None) or error}\n")
        raise CommandError(f"failed to resolve target {target} to a Flux URI") from None


def _configure_dump(flux: Flux, options: Options, context: Context) -> None:
    """Set the attribute content.dump, which tells the script rc3 of the broker whether and where to dump the KVS."""
    if options.has("gc") and (options.has("skip-gc") or options.has("dump")):
        raise CommandError("--gc is incompatible with --skip-gc or --dump")
    path = find_attribute(flux, _DUMP)
    if options.has("skip-gc"):
        if path is not None:
            _remove_attribute(flux, _DUMP)
        path = None
    elif options.has("dump"):
        path = _set_dump(flux, path, options.get("dump") or "")
    elif options.has("gc") or _wants_collection(flux, options):
        path = _set_dump(flux, path, "auto")
    if path is None:
        return
    if path == "auto":
        kept = find_attribute(flux, "statedir-cleanup") in (None, "0")
        if find_attribute(flux, "broker.recovery-mode") and not find_attribute(flux, "broker.recovery-in-place"):
            kept = False
        path = f"{find_attribute(flux, 'statedir') if kept else '.'}/dump/"
    context.log(f"shutdown will dump KVS to {path} (this may take some time)")


def _set_dump(flux: Flux, old: str | None, new: str) -> str:
    if old != new:
        with explaining(f"setattr {_DUMP}"):
            flux.setattr(_DUMP, new)
    return new


def _remove_attribute(flux: Flux, name: str) -> None:
    with explaining(f"rmattr {name}"):
        flux.rpc("attr.rm", {"name": name}).get()


def _wants_collection(flux: Flux, options: Options) -> bool:
    """Return whether the configuration asks for a garbage collection, and the user agrees to it."""
    try:
        version = Kvs(flux).getroot()["rootseq"]
    except FluxError as error:
        if error.errnum != errno.ENOSYS:
            raise CommandError(f"Error fetching KVS version: {os.strerror(error.errnum)}") from None
        version = 0
    with explaining("Error fetching flux config"):
        table = flux.rpc("config.get").get().get("kvs", {})
    threshold = table.get("gc-threshold", 0) if isinstance(table, dict) else 0
    if not isinstance(threshold, int) or not 0 < threshold < version:
        return False
    if options.has("yes") or options.has("no"):
        return options.has("yes")
    if not sys.stdin.isatty():
        raise CommandError("gc threshold exceeded, specify -y or -n")
    return _ask("gc threshold exceeded, do you want to perform garbage collection")


def _ask(question: str) -> bool:
    while True:
        print(f"{question} [Y/n]? ", end="", flush=True)
        answer = sys.stdin.readline()
        if not answer:
            raise CommandError("error retrieving user input")
        if answer[0] in "yY\n":
            return True
        if answer[0] in "nN":
            return False
        print("Please answer y or n")


# `flux startlog` shows when the instance was started and shut down, and whether it has crashed.

_KEY = "admin.eventlog"
_VERSION = 1


def startlog(options: Options, context: Context) -> int:
    """Print a line for each run of the instance. For the scripts rc1 and rc3, write an event instead."""
    key = options.get("test-startlog-key", _KEY) or ""
    version = options.integer("test-startlog-version", _VERSION)
    with context.open() as flux:
        if options.has("post-start-event"):
            core = {"version": version, "core_version": flux.getattr("version")}
            _post(flux, key, "start", core, flags=SYNC)
        elif options.has("post-finish-event"):
            _post(flux, key, "finish", {"version": version})
        else:
            return _list(flux, _fetch(flux, key), version, options)
    return 0


def _post(flux: Flux, key: str, name: str, context: dict[str, Any], *, flags: int = 0) -> None:
    if flux.rank > 0:
        raise CommandError("Startlog events may only be posted from rank 0")
    with naming(f"Error committing {name} event"):
        event = encode_event(make_event(name, context, timestamp=instance_time(flux)))
        Kvs(flux).transaction().append(key, event).commit(flags)


def _fetch(flux: Flux, key: str) -> list[Event]:
    try:
        return decode_eventlog(Kvs(flux).get_text(key))
    except FluxError as error:
        raise CommandError(f"Error fetching eventlog: {os.strerror(error.errnum)}") from None
    except ProtocolError as error:
        raise CommandError(f"Error decoding eventlog: {error}") from None


def _list(flux: Flux, events: list[Event], version: int, options: Options) -> int:
    """Print the runs. With --check, return 1 if the run before the current one has crashed."""
    text, crashed = "", False
    started: float | None = None
    for event in events:
        context = event.get("context", {})
        if not isinstance(context.get("version"), int) or not 0 <= context["version"] <= version:
            continue
        when = time.strftime("%Y-%m-%d %H:%M", time.localtime(event["timestamp"]))
        if event["name"] == "start":
            if started is not None:
                text += "crashed\n"
                crashed = True
            if options.has("show-version"):
                text += f"{context.get('core_version', ''):>25}  "
            text += f"{when} - "
            started = event["timestamp"]
        elif event["name"] == "finish":
            if started is not None:
                text += f"{when} ({brief_duration(event['timestamp'] - started)})\n"
                crashed = False
            started = None
    if started is not None:
        text += f"running ({brief_duration(instance_time(flux) - started)})\n"
    if not options.has("quiet"):
        sys.stdout.write(text)
    return 1 if crashed and options.has("check") else 0


# `flux uptime` shows how long the instance has been running, in one or two lines.


def uptime(options: Options, context: Context) -> int:
    """Print how long the instance has been running, its size, and whether resources are drained or queues stopped."""
    with context.open() as flux:
        owner = _attribute(flux, "security.owner")
        size = int(_attribute(flux, "size"))
        depth = _attribute(flux, "instance-level")
        with explaining("Error fetching broker state"):
            state = flux.rpc("state-machine.get").get()
        now = instance_time(flux)
        duration = float(state["duration"])
        extra = notes = ""
        if state["state"] == "run":
            duration = now - _start_time(flux)
            extra = _count_nodes(flux, size)
            notes = ",  ".join(_queue_notes(flux))
    clock = time.strftime("%H:%M:%S", time.localtime(now))
    text = brief_duration(duration)
    print(f" {clock} {state['state']} {text},  owner {user_name(int(owner))},  depth {depth},  size {size}{extra}")
    if notes:
        print(f"  {notes}")
    return 0


def _request(flux: Flux, topic: str, payload: dict[str, Any], error_message: str) -> dict[str, Any]:
    with explaining(error_message):
        return flux.rpc(topic, payload, nodeid=0).get()


def _request_optional(flux: Flux, topic: str, error_message: str) -> dict[str, Any]:
    """Return the response to a request; {} if the service does not exist, because its module is not loaded."""
    try:
        return flux.rpc(topic, nodeid=0).get()
    except FluxError as error:
        if error.errnum != errno.ENOSYS:
            raise CommandError(f"{error_message}: {reason(error)}") from None
        return {}


def _attribute(flux: Flux, name: str) -> str:
    with naming(f"Error fetching {name} attribute"):
        return flux.getattr(name)


def _start_time(flux: Flux) -> float:
    name = "broker.starttime"
    answer = _request(flux, "attr.get", {"name": name}, f"Error fetching {name} attribute")
    try:
        return parse_starttime(answer["value"])
    except ValueError:
        raise CommandError(f"Error parsing {name}") from None


def _count_nodes(flux: Flux, size: int) -> str:
    drain = _request_optional(flux, "resource.status", "Error fetching resource status").get("drain", {})
    drained = sum(len(decode_idset(ranks)) for ranks in drain)
    group = "broker.online"
    online = _request(flux, "groups.get", {"name": group}, f"Error fetching {group} group")["members"]
    offline = size - len(decode_idset(online))
    return "".join(f",  {count} {what}" for count, what in ((drained, "drained"), (offline, "offline")) if count > 0)


def _queue_notes(flux: Flux) -> list[str]:
    queues = _request_optional(flux, "job-manager.queue-list", "queue-list")
    if not queues:
        return []
    requests: list[dict[str, Any]] = [{"name": name} for name in queues["queues"]] or [{}]
    error_message = "Error fetching queue status"
    states = [_request(flux, "job-manager.queue-status", request, error_message) for request in requests]
    notes = (("enable", "submit disabled"), ("start", "scheduler stopped"))
    return [note for key, note in notes if not any(state[key] for state in states)]


COMMANDS = (
    Command("flux-start", start, takes_all=True),
    Command("flux-broker", broker, takes_all=True),
    Command(
        "flux shutdown",
        shutdown,
        nargs=(0, 1),
        usage="[OPTIONS] [TARGET]",
        summary="Stop the instance",
        options=SHUTDOWN_OPTIONS,
    ),
    Command(
        "flux startlog",
        startlog,
        summary="List when the instance was started and shut down",
        options=(
            Option("check", usage="Exit with 1 if the last run of the instance crashed"),
            Option("quiet", usage="Print nothing"),
            Option("show-version", "v", usage="Print the version of the broker"),
            Option("post-start-event", hidden=True, usage="Note the start"),
            Option("post-finish-event", hidden=True, usage="Note the end"),
            Option("test-startlog-key", argument="KEY", hidden=True, usage="Use this key"),
            Option("test-startlog-version", argument="VERSION", hidden=True, usage="Use this version"),
        ),
        prefix="flux",
    ),
    Command(
        "flux uptime",
        uptime,
        usage="[OPTIONS]...",
        summary="Show how long the instance has been running",
        prefix="flux",
    ),
)
