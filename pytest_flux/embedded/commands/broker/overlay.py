"""`flux overlay`: the tree of connected brokers, and the state of each broker."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.hosts import HostMap
from pytest_flux.embedded.commands.command import (
    COLOR,
    Command,
    CommandError,
    Context,
    explaining,
    reason,
    wants_color,
)
from pytest_flux.embedded.commands.event_format import TRACE_OPTIONS, trace
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.duration import format_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.options import Option, parse_integer

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options


class Topology:
    """A part of the tree of brokers: a rank and all ranks below it, also those that are offline."""

    __slots__ = ("children", "rank", "size")

    def __init__(self, rank: int, size: int, children: list[Topology]) -> None:
        self.rank = rank
        self.size = size
        self.children = children

    @classmethod
    def parse(cls, value: dict[str, Any]) -> Topology:
        """Make a tree from the response of ``overlay.topology``."""
        return cls(int(value["rank"]), int(value["size"]), [cls.parse(child) for child in value["children"]])

    def __iter__(self) -> Iterator[Topology]:
        """Yield this node, then all nodes below it."""
        yield self
        for child in self.children:
            yield from child

    @property
    def ranks(self) -> set[int]:
        """Return all ranks in this part of the tree."""
        return {node.rank for node in self}

    def find(self, rank: int) -> Topology | None:
        """Return the subtree of a rank; None if this tree does not contain the rank."""
        return next((node for node in self if node.rank == rank), None)

    def parent_of(self, rank: int) -> int | None:
        """Return the parent of a rank; None for the root, and if this tree does not contain the rank."""
        return next((node.rank for node in self for child in node.children if child.rank == rank), None)


def fetch_topology(flux: Flux) -> Topology:
    """Return the whole tree. Raises CommandError."""
    try:
        return Topology.parse(flux.rpc("overlay.topology", {"rank": 0}, nodeid=0).get())
    except FluxError as error:
        raise CommandError(f"error fetching overlay topology: {os.strerror(error.errnum)}") from None
    except KeyError, TypeError, ValueError:
        raise CommandError("error parsing topology") from None


def find_parent(flux: Flux, rank: int) -> int:
    """Return the parent of a rank. Raises CommandError for the root and for unknown ranks."""
    topology = fetch_topology(flux)
    if not 0 <= rank < topology.size:
        raise CommandError(f"{rank} is not a valid rank in this instance")
    parent = topology.parent_of(rank)
    if parent is None:
        raise CommandError(f"{rank} has no parent")
    return parent


DEFAULT_TIMEOUT = 0.5

STATUS_OPTIONS = (
    Option("rank", "r", "NODEID", usage="Start at this rank (default 0)"),
    Option(
        "verbose",
        "v",
        "[LEVEL]",
        optional=True,
        usage="1: show the time in the current state; 2: also show round-trip times",
    ),
    Option("timeout", "t", "FSD", usage="Timeout for each response (default 0.5s, 0 for none)"),
    Option("summary", usage="Show only the overall status"),
    Option("down", usage="Show only subtrees that are not full"),
    Option("no-pretty", usage="Do not draw a tree"),
    Option("no-ghost", usage="Omit brokers whose parent is lost or offline"),
    COLOR,
    Option("highlight", "H", "TARGET", usage="Highlight these ranks or hosts and their ancestors"),
    Option("wait", "w", "STATE", usage="Wait for this status: full, partial, degraded, lost or offline"),
)

_STATES = ("full", "partial", "degraded", "lost", "offline")
_AWAY = ("lost", "offline")
_PIPE, _TEE, _ELBOW, _BLANK = "│  ", "├─ ", "└─ ", "   "
_COLORS = {"lost": "\x1b[31m", "offline": "\x1b[33m"}
_GHOST, _DEFAULT = "\x1b[90m", "\x1b[39m"
_MARK, _RESET = "\x1b[01;34m", "\x1b[0m"


class Node(NamedTuple):
    """The state of a broker.

    If the broker's parent does not answer, the state is unknown: ``is_ghost`` is set, and ``status`` is the state of
    the parent.
    """

    rank: int
    status: str
    duration: float
    ranks: frozenset[int] = frozenset()
    error: str = ""
    is_ghost: bool = False


class Style(NamedTuple):
    """What the lines look like, and which brokers are shown."""

    verbose: int
    color: bool
    tree: bool
    ghosts: bool
    only_bad: bool
    marked: frozenset[int]


class StatusTree:
    """Prints the state of each broker, from the root downwards. Asks each parent for the states of its children."""

    def __init__(self, flux: Flux, style: Style, *, timeout: float | None, wait: str | None) -> None:
        self._flux = flux
        self._style = style
        self._timeout = timeout
        self._wait = wait
        self._hosts = HostMap.of(flux)
        self._topology = cache(lambda: fetch_topology(flux))
        self._asked = 0.0

    def print_summary(self, rank: int) -> None:
        """Print the state of the whole tree in one line."""
        node, _ = self._ask(rank)
        print(f"{self._paint(node)}{self._since(node)}{self._elapsed()}")

    def print_tree(self, rank: int) -> None:
        """Print all brokers, or only those that are not "full". Raises CommandError if ``rank`` does not answer."""
        try:
            node, children = self._ask(rank)
        except OSError as error:
            raise CommandError(reason(error)) from None
        self._walk(node, children, "", "")

    def _ask(self, rank: int) -> tuple[Node, list[Node]]:
        """Ask a broker for its own state and the states of its children."""
        self._asked = time.monotonic()
        rpc = self._flux.rpc("overlay.health", nodeid=rank, streaming=self._wait is not None)
        deadline = None if self._timeout is None else self._asked + self._timeout
        while True:
            answer = rpc.get(None if deadline is None else max(deadline - time.monotonic(), 0))
            if self._wait in (None, answer["status"]):
                break
        rpc.abandon()
        return self._node(answer), [self._node(child) for child in answer["children"]]

    def _node(self, value: dict[str, Any]) -> Node:
        rank = int(value["rank"])
        return Node(rank, value["status"], float(value["duration"]), self._subtree(rank), value.get("error") or "")

    def _subtree(self, rank: int) -> frozenset[int]:
        part = self._topology().find(rank)
        return frozenset(part.ranks if part is not None else (rank,))

    def _walk(self, node: Node, children: list[Node], indent: str, connector: str) -> None:
        """Print a broker that has answered, and those below it. Lines begin with ``indent`` and ``connector``."""
        if self._style.only_bad and node.status == "full":
            return
        self._print(node, indent, connector, elapsed=self._elapsed())
        below = indent + _continuation(connector)
        for number, child in enumerate(children):
            last = number == len(children) - 1
            self._visit(child, below, _ELBOW if last else _TEE)

    def _visit(self, node: Node, indent: str, connector: str) -> None:
        """Print a child. If it has children and can be reached, ask it for their states, too."""
        if self._style.only_bad and node.status == "full":
            return
        self._print_hearsay(node, indent, connector)
        if not self._goes_deeper(node):
            return
        if node.status not in _AWAY:
            try:
                answer, children = self._ask(node.rank)
            except OSError as error:
                # The broker is lost, but its parent has not noticed yet. Print the error instead of the state.
                self._print_error(node, indent, connector, reason(error))
            else:
                self._walk(answer, children, indent, connector)
                return
        if self._style.ghosts:
            self._haunt(node, indent + _continuation(connector))

    def _haunt(self, parent: Node, indent: str) -> None:
        """Print the brokers below ``parent``, which does not answer. Show the parent's state for all of them."""
        part = self._topology().find(parent.rank)
        children = part.children if part is not None else []
        for number, child in enumerate(children):
            connector = _ELBOW if number == len(children) - 1 else _TEE
            node = Node(child.rank, parent.status, -1.0, frozenset(child.ranks), is_ghost=True)
            self._print_hearsay(node, indent, connector)
            if self._goes_deeper(node):
                self._haunt(node, indent + _continuation(connector))

    def _goes_deeper(self, node: Node) -> bool:
        return len(node.ranks) > 1 or self._style.verbose >= 2

    def _print_hearsay(self, node: Node, indent: str, connector: str) -> None:
        """Print a broker's state as its parent reported it, unless the broker itself will be asked next."""
        if node.status in _AWAY or not self._goes_deeper(node):
            self._print(node, indent, connector)

    def _print(self, node: Node, indent: str, connector: str, elapsed: str = "") -> None:
        error = f" {node.error}" if node.error else ""
        state = f"{self._paint(node)}{self._since(node)}{error}{elapsed}"
        print(f"{self._lead(indent, connector)}{self._name(node)}: {state}")

    def _print_error(self, node: Node, indent: str, connector: str, text: str) -> None:
        print(f"{self._lead(indent, connector)}{self._name(node)}: {text}{self._elapsed()}")

    def _lead(self, indent: str, connector: str) -> str:
        return indent + connector if self._style.tree else ""

    def _name(self, node: Node) -> str:
        name = f"{node.rank} {self._hosts.host_of(node.rank) or '(null)'}"
        if not self._style.marked & node.ranks:
            return name
        return f"{_MARK}{name}{_RESET}" if self._style.color else f"<<{name}>>"

    def _paint(self, node: Node) -> str:
        color = _GHOST if node.is_ghost else _COLORS.get(node.status)
        return f"{color}{node.status}{_DEFAULT}" if self._style.color and color else node.status

    def _since(self, node: Node) -> str:
        if self._style.verbose < 1 or node.duration <= 0:
            return ""
        return f" for {format_duration(node.duration)}"

    def _elapsed(self) -> str:
        if self._style.verbose < 2:
            return ""
        return f" ({(time.monotonic() - self._asked) * 1000:.3f} ms)"


def _continuation(connector: str) -> str:
    """Return the text that continues a connector in the lines below it."""
    return {_TEE: _PIPE, _ELBOW: _BLANK}.get(connector, "")


def status(options: Options, context: Context) -> int:
    """Print the tree of brokers with their states."""
    rank = options.integer("rank", 0)
    verbose = options.integer("verbose", 0)
    color = wants_color(options, context)
    timeout = options.duration("timeout", DEFAULT_TIMEOUT)
    wait = options.get("wait")
    if wait is not None and wait not in _STATES:
        raise CommandError("invalid --wait state")
    with context.open() as flux:
        style = Style(
            verbose,
            color,
            not options.has("no-pretty"),
            not options.has("no-ghost"),
            options.has("down"),
            frozenset(_marked_ranks(flux, options.all("highlight"))),
        )
        tree = StatusTree(flux, style, timeout=timeout or None, wait=wait)
        if options.has("summary"):
            tree.print_summary(rank)
        else:
            tree.print_tree(rank)
    return 0


def _marked_ranks(flux: Flux, targets: list[str]) -> set[int]:
    marked: set[int] = set()
    for target in targets:
        try:
            marked.update(decode_site_idset(target))
        except ValueError:
            try:
                marked.update(HostMap.of(flux).ranks_of(target))
            except LookupError as error:
                raise CommandError(f"Error decoding {target}: {error.args[0]}") from None
    outside = sorted(rank for rank in marked if rank >= flux.size)
    if outside:
        plural = "s" if len(outside) > 1 else ""
        ranks = encode_idset(range(flux.size))
        raise CommandError(f"--highlight: rank{plural} {encode_idset(outside)} not in set {ranks}")
    return marked


ERRORS_OPTIONS = (Option("timeout", "t", "FSD", usage="Timeout for each response (default 0.5s, 0 for none)"),)
DISCONNECT_OPTIONS = (Option("parent", "r", "NODEID", usage="Send the request to this rank (default: the parent)"),)

# With more brokers than this, the default timeout is longer: the root of a flat tree may need more time to answer.
_LARGE = 2048


def errors(options: Options, context: Context) -> int:
    """Print the errors of brokers that are lost or could not be asked: one line with all hosts for each error."""
    with context.open() as flux:
        default = DEFAULT_TIMEOUT * (flux.size / 2000 if flux.size > _LARGE else 1)
        collector = _ErrorCollector(flux, options.duration("timeout", default) or None)
        collector.ask(0)
        hosts = HostMap.of(flux)
        for error, ranks in collector.ranks.items():
            print(f"{encode_hostlist([hosts.host_of(rank) or '(null)' for rank in sorted(ranks)])}: {error}")
    return 0


class _ErrorCollector:
    def __init__(self, flux: Flux, timeout: float | None) -> None:
        self.ranks: dict[str, set[int]] = {}
        self._flux = flux
        self._timeout = timeout
        self._topology = cache(lambda: fetch_topology(flux))

    def ask(self, rank: int) -> None:
        """Collect the errors of all brokers below a rank."""
        try:
            children = self._flux.rpc("overlay.health", nodeid=rank, timeout=self._timeout).get()["children"]
        except OSError as error:
            self._lose(rank, reason(error))
            return
        for child in children:
            text = child.get("error") or ""
            if child["status"] == "lost":
                self._lose(child["rank"], text or "unknown error")
            elif child["status"] != "offline":
                self.ask(child["rank"])
            elif text:
                self.ranks.setdefault(text, set()).add(child["rank"])

    def _lose(self, rank: int, text: str) -> None:
        self.ranks.setdefault(text, set()).add(rank)
        part = self._topology().find(rank)
        below = part.ranks - {rank} if part is not None else set()
        if below:
            self.ranks.setdefault("lost parent", set()).update(below)


def lookup(options: Options, context: Context) -> int:
    """Print the hosts of ranks, or the ranks of hosts."""
    if len(options.arguments) != 1:
        raise CommandError("single TARGET argument is required")
    with context.open() as flux:
        try:
            print(HostMap.of(flux).lookup(options.arguments[0]))
        except LookupError as error:
            raise CommandError(str(error.args[0])) from None
    return 0


def parentof(options: Options, context: Context) -> int:
    """Print the parent of a rank."""
    if len(options.arguments) != 1:
        raise CommandError("RANK is required")
    rank = parse_integer(options.arguments[0])
    if rank is None:
        raise CommandError(f"{options.arguments[0]} is not a rank")
    with context.open() as flux:
        print(find_parent(flux, rank))
    return 0


def disconnect(options: Options, context: Context) -> int:
    """Disconnect a broker, and with it all brokers below."""
    if len(options.arguments) != 1:
        raise CommandError("TARGET is required")
    target = options.arguments[0]
    with context.open() as flux:
        hosts = HostMap.of(flux)
        rank = parse_integer(target)
        if rank is None or rank < 0:
            rank = hosts.rank_of(target)
        if rank is None:
            raise CommandError("TARGET must be a valid rank or hostname")
        parent = options.integer("parent", -1)
        if parent < 0:
            parent = find_parent(flux, rank)
        context.log(
            f"asking {hosts.host_of(parent) or '(null)'} (rank {parent}) "
            f"to disconnect child {hosts.host_of(rank) or '(null)'} (rank {rank})"
        )
        with explaining("overlay.disconnect-subtree"):
            flux.rpc("overlay.disconnect-subtree", {"rank": rank}, nodeid=parent).get()
    return 0


def trace_messages(options: Options, context: Context) -> int:
    """Print the messages between this broker and its neighbors."""
    request = {"topic_glob": (options.arguments or ["*"])[0], "nodeid": options.integer("rank", -1)}
    return trace("overlay.trace", request, options, context)


COMMANDS = (
    Command(
        "flux overlay",
        summary="Inspect the overlay network",
        subcommands=(
            Command(
                "flux overlay trace",
                trace_messages,
                nargs=(0, 1),
                usage="[OPTIONS] [topic-glob]",
                summary="Print messages between this broker and its neighbors",
                options=(
                    Option("rank", "r", "NODEID", usage="Show only messages to and from this rank"),
                    *TRACE_OPTIONS,
                ),
            ),
            Command(
                "flux overlay errors",
                errors,
                summary="List lost hosts and their errors",
                options=ERRORS_OPTIONS,
            ),
            Command(
                "flux overlay status",
                status,
                summary="Show the tree of brokers and its health",
                options=STATUS_OPTIONS,
            ),
            Command(
                "flux overlay lookup",
                lookup,
                usage="[OPTIONS] TARGET",
                summary="Translate ranks to hosts, or the reverse",
            ),
            Command(
                "flux overlay parentof",
                parentof,
                usage="[OPTIONS] RANK",
                summary="Print the parent of RANK",
            ),
            Command(
                "flux overlay disconnect",
                disconnect,
                usage="[OPTIONS] TARGET",
                summary="Disconnect TARGET (a rank or host) and its subtree",
                options=DISCONNECT_OPTIONS,
            ),
        ),
    ),
)
