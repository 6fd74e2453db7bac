"""`flux resource`: list resources, drain nodes, and print events of resources."""

from __future__ import annotations

import errno
import json
import os
import sys
import time
from collections.abc import Collection, Iterable, Iterator

from pytest_flux.client.resources import STATES, ResourceList, Resources, ResourceStatus, in_queue, ranks_of
from pytest_flux.embedded.commands.argument_values import color_is_on, invalid, json_or_text, positional, queue_names
from pytest_flux.embedded.commands.arguments import ArgumentCommand, connect, warn
from pytest_flux.embedded.commands.command import CommandError, explain, reason
from pytest_flux.embedded.commands.event_format import OPTIONS as FORMAT_OPTIONS
from pytest_flux.embedded.commands.event_format import EventFormatter
from pytest_flux.embedded.commands.field_values import Composite
from pytest_flux.embedded.commands.format import Format, find_format, hidden_queues
from pytest_flux.embedded.text_file import parse_json, read_stdin, read_text
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.config_tables import queue_tables
from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist, host_order
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option, OptionExit
from pytest_flux.protocol.resource_set import ResourceSet

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client import Flux
    from pytest_flux.client.resources import Drain
    from pytest_flux.embedded.commands.command import Context, Run
    from pytest_flux.protocol.options import Options

    Event = dict[str, Any]


# The output of `flux resource list` and `flux resource status`.

LIST_FORMATS = {
    "default": (
        "Default flux-resource list format string",
        "{state:>10} ?+:{queue:<5} ?:{propertiesx:<10.10+} {nnodes:>6} +:{ncores:>6} ?+:{ngpus:>5} {nodelist}",
    ),
    "rlist": (
        "Format including resource list details",
        "{state:>10} ?+:{queue:<5} ?:{propertiesx:<10.10+} {nnodes:>6} +:{ncores:>6} ?:+{ngpus:>5} {rlist}",
    ),
}
LIST_HEADINGS = {name: name.upper() for name in "state queue properties nnodes ncores ngpus ranks nodelist".split()}
LIST_HEADINGS |= {"propertiesx": "PROPERTIES", "rlist": "LIST"}
_DISTINCT = ("state", "properties", "propertiesx", "queue")


class ResourceLine:
    """A line of `flux resource list`: resources that have the same state, queue and properties."""

    def __init__(self, state: str, resources: ResourceSet, queues: dict[str, Any], shown: Collection[str]) -> None:
        self.state = state
        self.resources = resources
        self._queues = queues
        self._shown = shown

    def field(self, name: str) -> Any:  # noqa: ANN401
        """Return the value of a field."""
        resources = self.resources
        kinds = {"nnodes": "node", "ncores": "core", "ngpus": "gpu"}
        if name in kinds:
            return resources.count(kinds[name])
        properties = list(resources.properties)
        values = {
            "state": self.state,
            "ranks": Composite(resources.ranks),
            "nodelist": Composite(resources.nodelist),
            "rlist": resources.summary() if len(resources) else "",
            "properties": ",".join(properties),
            "propertiesx": ",".join(name for name in properties if not self._marks_queue(name)),
            "queue": self._queue(frozenset(properties)),
        }
        return values[name]

    def _marks_queue(self, name: str) -> bool:
        """Whether a property only says that nodes belong to a queue."""
        is_required = any(name in table.get("requires", ()) for table in self._queues.values())
        return name in self._queues or (is_required and name.startswith("+"))

    def _queue(self, properties: frozenset[str]) -> str:
        if not len(self.resources):
            return ",".join(self._shown)
        names = (name for name in self._queues if name in self._shown)
        return ",".join(name for name in names if properties.issuperset(self._queues[name].get("requires", ())))


def query_resources(options: Options, states: list[str]) -> tuple[ResourceList, dict[str, Any]]:
    """Get the resources and the configured queues; keep only resources that match --queue and --include."""
    for state in states:
        if state not in STATES:
            raise CommandError(f"Invalid resource state {state} specified")
    if options.has("from-stdin"):
        resources = ResourceList.decode(parse_json(read_stdin(), "stdin"))
        queues = _queues_of_file(options)
    else:
        with connect() as flux:
            config = flux.rpc("config.get")
            resources = Resources(flux).list()
            queues = queue_tables(config.get())
    if options.has("queue"):
        resources = _only(resources, ranks_of_queues(resources.all, queues, options))
    if options.get("include"):
        resources = _only(resources, _included(options, resources.all))
    return resources, queues


def _queues_of_file(options: Options) -> dict[str, Any]:
    """Return the queues in the JSON file --config-file; empty without this option."""
    path = options.get("config-file")
    if path is None:
        return {}
    return queue_tables(parse_json(read_text(path), path))


def _included(options: Options, resources: ResourceSet) -> Collection[int]:
    """Return the ranks in --include. Raises ValueError."""
    text = options.get("include") or ""
    try:
        return ranks_of(text, resources)
    except ValueError:
        raise ValueError(f"--include: Invalid hostlist: '{options.get('include')}'") from None


def _only(resources: ResourceList, ranks: Collection[int]) -> ResourceList:
    return resources.changed(lambda each: each.select(rank for rank in each if rank in ranks))


def ranks_of_queues(resources: ResourceSet, queues: dict[str, Any], options: Options) -> frozenset[int]:
    """Return the ranks of the queues in --queue. Raises ValueError."""
    ranks: set[int] = set()
    for name in queue_names(options):
        if name not in queues:
            raise ValueError(f"--queue: {name}: no such queue")
        ranks.update(in_queue(resources, queues[name]))
    return frozenset(ranks)


def print_list(options: Options, states_text: str, form: str, *, header: bool = True) -> None:
    """Print a line for each set of resources."""
    states = states_text.split(",")
    output = Format(find_format(form, LIST_FORMATS, "flux-resource", "list"), LIST_HEADINGS)
    resources, queues = query_resources(options, states)
    # Without --queue, omit hidden and virtual queues. (A virtual queue has the same resources as its parent queue.)
    hidden = hidden_queues("flux-resource", "list")
    shown = queue_names(options) or [
        name for name, table in queues.items() if name not in hidden and "parent" not in table
    ]
    lines = _list_lines(resources, states, queues, shown, output)
    lines.sort(key=lambda line: (states.index(line.state), next(iter(line.resources), -1)))
    if options.has("skip-empty") or (options.get("include") and not options.has("no-skip-empty")):
        lines = [line for line in lines if len(line.resources)]
    if lines and any(key == "ranks" for key, _ in output.sort_keys):
        raise ValueError("flux-core cannot sort these lines by ranks: sort by nodelist")
    output.print(lines, header=header and not options.has("no-header"))


def _list_lines(
    resources: ResourceList, states: list[str], queues: dict[str, Any], shown: list[str], output: Format
) -> list[ResourceLine]:
    """Return the lines. Resources share a line if their state, queue and properties look the same in the output."""
    fields = output.fields
    key_fields = [name for name in fields if name in _DISTINCT] if len(fields) > 1 or "state" in fields else []
    lines: dict[tuple[object, ...], ResourceLine] = {}
    for state in states:
        found = resources.of(state)
        groups = _by_properties(found)
        pieces = [ResourceLine(state, group, queues, shown) for group in groups]
        if not groups:
            pieces = [ResourceLine(state, found, queues, [name]) for name in shown]
            pieces = pieces or [ResourceLine(state, found, queues, ())]
        for piece in pieces:
            key = tuple(piece.field(name) for name in key_fields)
            if key in lines:
                lines[key].resources = lines[key].resources.union(piece.resources)
            else:
                lines[key] = piece
    return list(lines.values())


def _by_properties(resources: ResourceSet) -> list[ResourceSet]:
    groups: dict[frozenset[str], list[int]] = {}
    for rank in resources:
        groups.setdefault(resources.properties_of(rank), []).append(rank)
    return [resources.select(ranks) for ranks in groups.values()]


STATUS_FORMATS = {
    "default": (
        "Default flux-resource status format string",
        "{state:>12} {color_up}{up:>2}{color_off} {nnodes:>6} {nodelist}",
    ),
    "long": (
        "Long flux-resource status format string",
        "{state:>12} {color_up}{up:>2}{color_off} {nnodes:>6} +:{reason:<30.30} {nodelist}",
    ),
}
DRAIN_FORMATS = {
    "long": (
        "Long flux-resource drain format string",
        "{timestamp!d:%b%d %R::<12} {state:<8.8} {ranks:<8.8+} +:{reason:<30.30} {nodelist}",
    ),
    "default": (
        "Default flux-resource drain format string",
        "{timestamp!d:%b%d %R::<12} {state:<8.8} {reason:<30.30+} {nodelist}",
    ),
}
STATUS_HEADINGS = {name: name.upper() for name in "state nnodes ranks nodelist reason status up".split()}
STATUS_HEADINGS |= {"statex": "STATE", "timestamp": "TIME", "up.ascii": "UP", "color_up": "", "color_off": ""}

_VALID = "all online avail offline exclude drain draining drained torpid allocated housekeeping".split()
_DEFAULT = "avail exclude draining drained torpid housekeeping".split()
_NO_STATUS = '{"R": null, "online": "", "offline": "", "exclude": "", "drain": {}}'
_GREEN, _RED, _RESET = "\033[01;32m", "\033[01;31m", "\033[0;0m"


class StatusLine:
    """A line of `flux resource status`: ranks that have the same state, with the reason if they are drained."""

    def __init__(
        self, status: ResourceStatus, state: str, ranks: Iterable[int], *, online: bool, drain: Drain | None
    ) -> None:
        self._status = status
        self.state = state
        # This is a list, not a set, because merged lines may contain a rank several times.
        self.ranks = sorted(ranks)
        self.is_merged = False
        self.online = online
        self._drain = drain

    def field(self, name: str) -> Any:  # noqa: ANN401
        """Return the value of a field."""
        hosts = self._status.hosts(self.ranks)
        drain = self._drain
        values = {
            "state": self.state if self.online else f"{self.state}*",
            "statex": self.state,
            "nnodes": len(hosts),
            "ranks": encode_idset(set(self.ranks)),
            # flux-core lists hosts by rank, but sorts them by name when it merges lines.
            "nodelist": encode_hostlist(sorted(hosts, key=host_order) if self.is_merged else hosts),
            "reason": drain.reason if drain else "",
            "timestamp": drain.timestamp if drain else "",
            "status": "online" if self.online else "offline",
            "up": "✔" if self.online else "✗",
            "up.ascii": "y" if self.online else "n",
            "color_up": _GREEN if self.online else _RED,
            "color_off": _RESET,
        }
        return values[name]


def print_status(options: Options, context: Context, *, drained: bool) -> int:
    """Print the lines of `flux resource status` or, with ``drained``, of `flux resource drain`."""
    color = color_is_on(options, context)
    text = None if drained else options.get("states")
    if text == "help":
        warn(context, f"valid states: {','.join(_VALID)}", "INFO")
        return 0
    states = _states("drain" if drained else text, context)
    formats, table = (DRAIN_FORMATS, "drain") if drained else (STATUS_FORMATS, "status")
    output = Format(find_format(options.text("format", "default"), formats, "flux-resource", table), STATUS_HEADINGS)
    if not color:
        output = output.without(("color_up", "color_off"))
    status = _ask(options)
    for state in ("draining", "drained"):
        if state in states or "all" in states:
            status.torpid -= status.of(state)
    skip_empty = not text or options.has("skip-empty")
    lines = [
        line
        for line in merge(_status_lines(status, states), output)
        if line.field("nnodes") or not (skip_empty or (not line.online and "offline" not in states))
    ]
    output.print(lines, header=not options.has("no-header"))
    return 0


def _states(text: str | None, context: Context) -> set[str]:
    states = (text or ",".join(_DEFAULT)).split(",")
    for state in states:
        if state not in _VALID:
            context.log(f"Invalid resource state {state} specified")
            warn(context, f"valid states: {','.join(_VALID)}", "INFO")
            raise OptionExit(1, "")
    if not set(states) - {"online", "offline"}:
        states += _DEFAULT
    if "drain" in states:
        states += ["draining", "drained"]
    return set(states)


def _ask(options: Options) -> ResourceStatus:
    queues: dict[str, Any] = {}
    if "from-stdin" in options.names and options.has("from-stdin"):
        status = ResourceStatus(parse_json(read_stdin() or _NO_STATUS, "stdin"), (), ())
        queues = _queues_of_file(options)
    else:
        with connect() as flux:
            config = flux.rpc("config.get")
            status = Resources(flux).status()
            if options.has("queue"):
                queues = queue_tables(config.get())
    ranks: Collection[int] | None = None
    if options.has("queue"):
        ranks = ranks_of_queues(status.resources, queues, options)
    if options.get("include"):
        if ranks is not None:
            explain(
                "`flux resource status` and `drain` ignore --queue beside --include; pass one of them, or use "
                "`flux resource list`, which applies both"
            )
        ranks = _included(options, status.resources)
    if ranks is not None:
        status.keep(ranks)
    return status


def _status_lines(status: ResourceStatus, states: set[str]) -> Iterator[StatusLine]:
    both = not states & {"online", "offline"} or {"online", "offline"} <= states
    shown = {online: both or ("online" if online else "offline") in states for online in (True, False)}
    for state in ("avail", "exclude", "allocated", "torpid", "housekeeping"):
        for online in (True, False):
            if states & {state, "all"} and shown[online]:
                present = status.online if online else status.offline
                yield StatusLine(status, state, status.of(state) & present, online=online, drain=None)
    for state in ("draining", "drained"):
        if not states & {state, "all"}:
            continue
        ranks = sorted(status.of(state))
        if not ranks and shown[True]:
            yield StatusLine(status, state, (), online=True, drain=None)
        for rank in ranks:
            online = rank in status.online
            if shown[online]:
                yield StatusLine(status, state, (rank,), online=online, drain=status.drains[rank])


def merge(lines: Iterable[StatusLine], output: Format) -> list[StatusLine]:
    """Merge lines that differ only in their ranks."""
    key_format = output.without(("nodelist", "ranks", "nnodes"), widths=False)
    merged: dict[str, StatusLine] = {}
    for line in lines:
        known = merged.setdefault(key_format.line(line), line)
        if known is not line:
            known.ranks += line.ranks
            known.is_merged = True
    return list(merged.values())


_COLOR = Option("color", "L", "WHEN", optional=True, usage="Use color: never, always or auto (default)")
EVENTLOG_OPTIONS = (
    *FORMAT_OPTIONS,
    _COLOR,
    Option("follow", "F", usage="Follow new events"),
    Option("timeout", "t", "TIME", usage="Stop following or waiting after this duration"),
    Option("wait", "w", "EVENT", usage="Print events until one has this name"),
    Option("match-context", "m", "KEY=VAL", usage="Require this value in the context of the awaited event"),
    Option("include", "i", "TARGETS", usage="Only events about these ranks (an idset) or hosts"),
)
_CHOICES = {"format": ("text", "json"), "time-format": ("raw", "iso", "offset", "human", "reltime")}


class _Targets:
    """The ranks or hosts in --include: only events about them are printed."""

    def __init__(self, flux: Flux, text: str) -> None:
        hosts = decode_hostlist(flux.getattr("hostlist"))
        self._hosts: frozenset[str] = frozenset()
        try:
            self._ranks = frozenset(decode_site_idset(text))
        except ValueError:
            try:
                self._hosts = frozenset(decode_hostlist(text))
            except ValueError as error:
                raise ValueError(f"invalid targets {text}{limit_note(error)}") from None
            if unknown := self._hosts.difference(hosts):
                raise ValueError(f"host '{min(unknown)}' not found") from None
            self._ranks = frozenset(rank for rank, host in enumerate(hosts) if host in self._hosts)

    def match(self, event: Event) -> bool:
        """Return whether an event is about one of the ranks or hosts."""
        context = event.get("context", {})
        if self._hosts and self._hosts & frozenset(decode_hostlist(context.get("nodelist", ""))):
            return True
        ranks = decode_idset(context.get("ranks", context.get("idset", "")))
        return bool(self._ranks.intersection(ranks))


def print_events(options: Options, context: Context) -> int:
    """Print the events of resources."""
    for name, choices in _CHOICES.items():
        if options.get(name, choices[0]) not in choices:
            known = ", ".join(map(repr, choices))
            raise invalid(context, name, f"invalid choice: '{options.get(name)}' (choose from {known})")
    times = "human" if options.has("human") else options.get("time-format") or "raw"
    formatter = EventFormatter(
        offset_width=15,
        zone_colon="",
        unformatted=options.get("format") == "json" and not options.has("human"),
        timestamps="human" if times == "reltime" else times,
        color=color_is_on(options, context),
    )
    wanted = _context_of(options.all("match-context"))
    timeout = _duration(options.get("timeout") or "") if options.has("timeout") else None
    # As in flux-core, 0 means no limit.
    deadline = time.monotonic() + timeout if timeout else None
    awaited = options.get("wait")
    with connect() as flux:
        targets = _Targets(flux, options.get("include") or "") if options.has("include") else None
        rpc = flux.rpc("resource.journal", nodeid=0, streaming=True)
        while True:
            try:
                events = rpc.get(None if deadline is None else max(deadline - time.monotonic(), 0))["events"]
            except TimeoutError:
                raise CommandError(f"ETIMEDOUT: {os.strerror(errno.ETIMEDOUT)}") from None
            except FluxError as error:
                if error.errnum == errno.ENODATA:
                    return 0
                raise
            if not events and not (options.has("follow") or awaited):
                return 0
            for event in events:
                if targets is not None and not targets.match(event):
                    continue
                sys.stdout.write(formatter.format(event))
                sys.stdout.flush()
                found = event.get("context", {})
                if event["name"] == awaited and all(_is_same(found.get(key), value) for key, value in wanted.items()):
                    return 0


def _is_same(found: object, wanted: object) -> bool:
    """Compare two values of a context. Like flux-core, let real numbers differ slightly: people type rounded ones."""
    if isinstance(found, float) and isinstance(wanted, (int, float)):
        return abs(found - wanted) <= 1e-5
    return found == wanted


def _duration(text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError:
        raise ValueError("invalid Flux standard duration") from None


def _context_of(words: list[str]) -> dict[str, Any]:
    wanted: dict[str, Any] = {}
    for word in words:
        key, equals, text = word.partition("=")
        if not equals or not key:
            why = "missing '='" if not equals else "empty key"
            raise ValueError(f"invalid KEY=VAL argument: {word!r} ({why})")
        wanted[key] = json_or_text(text)
    return wanted


_FORMAT = Option("format", "o", "FORMAT", usage="Output format or format name; 'help' lists the names")
_STATES = Option("states", "s", "STATE,...", usage="Show resources in these states")
_STATE = Option("state", argument="STATE,...", hidden=True)
_INCLUDE = Option("include", "i", "TARGETS", usage="Only these ranks (an idset) or hosts")
_QUEUE = Option("queue", "q", "QUEUE,...", usage="Only the resources of these queues")
_NO_HEADER = Option("no-header", "n", usage="Print no header")
_SKIP = Option("skip-empty", usage="Omit lines without resources")
_NO_SKIP = Option("no-skip-empty", usage="Include lines without resources")
_FORCE = Option("force", "f", usage="Overwrite the reason; if given twice, also the timestamp")
_UPDATE = Option("update", "u", usage="Skip targets that are already in that state")
_REWRITES = {"state": ("states", str)}
_FROM = (Option("from-stdin", hidden=True), Option("config-file", argument="FILE", hidden=True))

DRAIN_OPTIONS = (_FORCE, _UPDATE, _INCLUDE, _QUEUE, _FORMAT, _NO_HEADER, _COLOR)
UNDRAIN_OPTIONS = (_UPDATE, _FORCE)
STATUS_OPTIONS = (_FORMAT, _STATES, _STATE, _INCLUDE, _QUEUE, _NO_HEADER, _COLOR, _SKIP, *_FROM)
LIST_OPTIONS = (_FORMAT, _STATES, _STATE, _INCLUDE, _QUEUE, _SKIP, _NO_SKIP, _NO_HEADER, *_FROM)
EMIT_OPTIONS = (_STATES, _STATE, _INCLUDE, _QUEUE, *_FROM)
INFO_OPTIONS = (*EMIT_OPTIONS, *(Option(option.name, hidden=True) for option in (_SKIP, _NO_SKIP)))
RELOAD_OPTIONS = (
    Option("xml", "x", usage="The path is a directory of hwloc XML"),
    Option("force", "f", usage="Allow ranks that are not in the instance"),
)


def _mode(options: Options) -> str | None:
    if options.has("update") and options.has("force"):
        raise CommandError("Only one of --force and --update may be specified")
    if options.has("update"):
        return "update"
    # Like flux-core, ignore the option if it is given more than twice.
    return {1: "overwrite", 2: "force-overwrite"}.get(options.count("force"))


def _targets_and_reason(words: list[str]) -> tuple[str, str]:
    """Split words into the targets (the first word) and the reason (all other words, even ``--force``).

    A ``--`` before the reason is ignored.
    """
    targets, *reason = words
    return targets, " ".join(reason[1:] if reason[:1] == ["--"] else reason)


def drain(options: Options, context: Context) -> int:
    """Drain ranks or hosts; without arguments, list the drained ones."""
    if not options.arguments:
        return print_status(options, context, drained=True)
    # `--color node1` takes the target for its value, which must fail although nothing is printed.
    color_is_on(options, context)
    mode = _mode(options)
    with connect() as flux:
        try:
            Resources(flux).drain(*_targets_and_reason(options.arguments), mode=mode)
        except FluxError as error:
            context.log(f"[Errno {error.errnum}] {reason(error)}")
            if error.errnum == errno.EEXIST:
                warn(context, "Use --force to overwrite existing drain reason", "INFO")
            return 1
    return 0


def undrain(options: Options, context: Context) -> int:
    """Undrain ranks or hosts."""
    mode = _mode(options)
    if not options.arguments:
        raise context.command.parser().usage_error("the following arguments are required: targets, reason")
    with connect() as flux:
        Resources(flux).undrain(*_targets_and_reason(options.arguments), mode=mode)
    return 0


def status(options: Options, context: Context) -> int:
    """Print which ranks are available, drained or excluded."""
    return print_status(options, context, drained=False)


def list_resources(options: Options, context: Context) -> int:
    """Print free, allocated and missing resources."""
    print_list(options, options.get("states", "free,allocated,down") or "", options.text("format", "default"))
    return 0


def info(options: Options, context: Context) -> int:
    """Print the numbers of nodes, cores and GPUs."""
    form = "{nnodes} Nodes, {ncores} Cores, {ngpus} GPUs"
    print_list(options, options.get("states") or "all", form, header=False)
    return 0


def emit(options: Options, context: Context) -> int:
    """Print the selected resources as a resource set (RFC 20)."""
    states = (options.get("states", "all") or "").split(",")
    resources, _ = query_resources(options, states)
    result = resources.of(states[0])
    for state in states[1:]:
        result = result.union(resources.of(state))
    result = result.replace(starttime=resources.all.starttime, expiration=resources.all.expiration)
    print(json.dumps(result.encode()))
    return 0


def reload(options: Options, context: Context) -> int:
    """Replace the instance's resources by those in a file."""
    (path,) = positional(options, context, "path")
    request = {"path": os.path.realpath(path), "xml": options.has("xml"), "force": options.has("force")}
    with connect() as flux:
        flux.rpc("resource.reload", request, nodeid=0).get()
    return 0


def acquire_mute(options: Options, context: Context) -> int:
    """Stop telling the scheduler about changes of resources, because the instance shuts down."""
    with connect() as flux:
        flux.rpc("resource.acquire-mute", {}, nodeid=0).get()
    return 0


def _subcommand(
    name: str, run: Run, usage: str, options: tuple[Option, ...], *, permute: bool = True
) -> ArgumentCommand:
    return ArgumentCommand(
        f"flux-resource {name}", run, usage=usage, options=options, permute=permute, rewrites=_REWRITES
    )


COMMANDS = (
    ArgumentCommand(
        "flux-resource",
        subcommands=(
            _subcommand("acquire-mute", acquire_mute, "[OPTIONS]", ()),
            _subcommand("drain", drain, "[OPTIONS] [targets] [reason ...]", DRAIN_OPTIONS, permute=False),
            _subcommand("undrain", undrain, "[OPTIONS] targets [reason ...]", UNDRAIN_OPTIONS, permute=False),
            _subcommand("status", status, "[OPTIONS]", STATUS_OPTIONS),
            _subcommand("list", list_resources, "[OPTIONS]", LIST_OPTIONS),
            _subcommand("info", info, "[OPTIONS]", INFO_OPTIONS),
            _subcommand("reload", reload, "[OPTIONS] path", RELOAD_OPTIONS),
            _subcommand("R", emit, "[OPTIONS]", EMIT_OPTIONS),
            _subcommand("eventlog", print_events, "[OPTIONS]", EVENTLOG_OPTIONS),
        ),
    ),
)
