"""`flux pmi`: test the process management interface (RFC 13) as a client."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from pytest_flux.embedded.commands.command import Command, CommandError, Context
from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.boot.methods import Store
    from pytest_flux.protocol.options import Options


OPTIONS = (
    Option("method", argument="URI", usage="Use this method (default: the first that works)"),
    Option("libpmi-noflux", hidden=True, usage="Ignored; PMI libraries are not supported"),
    Option("libpmi2-cray", hidden=True, usage="Ignored; PMI libraries are not supported"),
    Option("verbose", "v", "[LEVEL]", optional=True, usage="Print each operation"),
    Option("timeout", "t", "FSD", usage="Give up after this time"),
)
_TAG_OPTION = Option("tag", argument="STRING", usage="Tell this group barrier from others of the same group")
BARRIER_OPTIONS = (
    Option("group", argument="GROUP", usage="Enter the barrier of a group: world, node, self, or an IDSET of ranks"),
    _TAG_OPTION,
    Option("test-count", argument="N", usage="Enter N barriers (default 1)"),
    Option("test-abort", argument="RANK", usage="Let RANK abort instead"),
    Option("test-timing", usage="Enter another barrier first, then measure"),
)
GET_OPTIONS = (Option("ranks", argument="{IDSET|all}", usage="Print on these ranks (default 0)"),)
EXCHANGE_OPTIONS = (
    Option("count", argument="N", usage="Repeat N times (default 1)"),
    Option("group", argument="GROUP", usage="Exchange within a group: world, self, or an IDSET of ranks"),
    _TAG_OPTION,
)

_NAMED_GROUPS = {"world": "WORLD", "node": "NODE", "self": None}
"""The groups that are not lists of ranks, with their names in the protocol."""


class Client:
    """A PMI client. It can print each operation, and turns errors into CommandError."""

    def __init__(self, store: Store, *, trace: bool) -> None:
        self.store = store
        self._trace = trace
        self._attempt("initialize", store.initialize, "")
        self._say(f"initialize: rank={store.rank} size={store.size} name={store.name}: success")

    def get(self, key: str) -> str:
        """Return the value of a key."""
        value = self._attempt(f"get key={key}", lambda: self.store.get(key), f"get {key}: ")
        self._say(f"get key={key} value={value}: success")
        return value

    def put(self, key: str, value: str) -> None:
        """Set a key."""
        self._attempt(f"put key={key}", lambda: self.store.put(key, value), f"put {key}: ")
        self._say(f"put key={key} value={value}: success")

    def barrier(self, group: str | None = None, tag: str = "") -> None:
        """Wait for all ranks to enter the barrier, or for those of a value of ``--group``."""
        if group is None:
            self._attempt("barrier", self.store.barrier, "barrier: ")
            self._say("barrier: success")
            return
        name = _NAMED_GROUPS[group] if group in _NAMED_GROUPS else ",".join(map(str, _listed_ranks(group)))
        self._attempt(f"barrier_group group={group}", lambda: self.store.group_barrier(name, tag), "barrier_group: ")
        self._say(f"barrier_group group={group}: success")

    def finalize(self) -> None:
        """Finalize the connection."""
        self._attempt("finalize", self.store.finalize, "finalize: ")
        self._say("finalize: success")

    def _attempt[T](self, trace: str, operation: Callable[[], T], error_message: str) -> T:
        from pytest_flux.embedded.broker.boot.methods import BootError, Refused

        try:
            return operation()
        except (BootError, Refused) as error:
            self._say(f"{trace}: {error}")
            raise CommandError(f"{error_message}{error}") from None

    def _say(self, text: str) -> None:
        if self._trace:
            sys.stderr.write(f"{self.store.method}: {text}\n")


def open_client(general: Options, context: Context) -> Client:
    """Connect as the options of `flux pmi` say. Raises CommandError."""
    trace = general.integer("verbose", 0) > 0
    timeout = general.duration("timeout", -1)
    if timeout >= 0:
        _set_alarm(timeout, context, verbose=trace)
    method = general.get("method")
    if method is not None:
        return Client(_open_store(method), trace=trace)
    from pytest_flux.embedded.broker.boot.methods import DEFAULT_METHODS

    error_message = "no method to try"
    for method in os.environ.get("FLUX_PMI_CLIENT_METHODS", DEFAULT_METHODS).split():
        if trace:
            sys.stderr.write(f"flux-pmi-client: trying '{method}'\n")
        try:
            store = _open_store(method)
        except CommandError as error:
            error_message = str(error)
            if trace:
                sys.stderr.write(f"{method}: {error}\n")
            continue
        if trace:
            sys.stderr.write(f"{method}: selected\n")
        return Client(store, trace=trace)
    raise CommandError(error_message)


def _open_store(method: str) -> Store:
    from pytest_flux.embedded.broker.boot.methods import BootError, open_store

    try:
        return open_store(method, os.environ, {}, os.uname().nodename)
    except BootError as error:
        raise CommandError(str(error)) from None


def _set_alarm(timeout: float, context: Context, *, verbose: bool) -> None:

    def expire(*_: object) -> None:
        context.log("timeout expired before PMI operation completed")
        sys.stderr.flush()
        os._exit(1)

    signal.signal(signal.SIGALRM, expire)
    signal.setitimer(signal.ITIMER_REAL, timeout)
    if verbose:
        context.log(f"Timer is set to {int(timeout)} sec {int(timeout % 1 * 1e6)} usec")


def _label() -> str:
    return os.environ.get("FLUX_JOB_CC") or os.environ.get("FLUX_JOB_ID") or "0"


def _listed_ranks(group: str) -> Sequence[int]:
    try:
        return decode_site_idset(group)
    except ValueError as error:
        raise CommandError(f"--group: invalid idset '{group}'{limit_note(error)}") from None


def _participants(group: str | None, store: Store) -> Sequence[int]:
    """The ranks that enter a barrier for a value of ``--group``. With ``node`` and ``self``, each enters its own."""
    return range(store.size) if group is None or group in _NAMED_GROUPS else _listed_ranks(group)


def get(options: Options, context: Context) -> int:
    """Print the values of keys."""
    text = options.get("ranks", "0") or ""
    try:
        ranks = None if text == "all" else decode_site_idset(text)
    except ValueError as error:
        raise CommandError(f"could not decode --ranks argument{limit_note(error)}") from None
    client = open_client(context.general, context)
    if ranks is None or client.store.rank in ranks:
        for key in options.arguments:
            print(client.get(key))
    client.finalize()
    return 0


def barrier(options: Options, context: Context) -> int:
    """Enter a barrier, once or several times."""
    count = options.integer("test-count", 1)
    abort = options.integer("test-abort", -1)
    timing = options.has("test-timing")
    group, tag = options.get("group"), options.get("tag") or ""
    client = open_client(context.general, context)
    ranks = _participants(group, client.store)
    if timing:
        # This first barrier waits until all processes have started. It is not measured.
        client.barrier()
    if abort == client.store.rank:
        client.store.abort(1, f"flux-pmi: rank {abort} is aborting")
        return 1
    if client.store.rank not in ranks:
        count = 0
    title = f"barrier on {client.store.size} tasks" if group is None else f"group barrier ({group})"
    for _ in range(count):
        started = time.monotonic()
        client.barrier(group, tag)
        if client.store.rank == ranks[0]:
            seconds = f" in {time.monotonic() - started:0.3f}s." if timing else ""
            print(f"{_label()}: completed pmi {title}{seconds}", flush=True)
    client.finalize()
    return 0


def exchange(options: Options, context: Context) -> int:
    """Send a value from every rank of a group to every other one, and check that it arrives."""
    count = options.integer("count", 1)
    group, tag = options.get("group"), options.get("tag") or ""
    if group == "node":
        raise CommandError("--group=node is not supported by exchange: a client cannot list the ranks of its node")
    client = open_client(context.general, context)
    store = client.store
    ranks = [store.rank] if group == "self" else _participants(group, store)
    client.barrier()
    for _ in range(count):
        started = time.monotonic()
        if store.rank in ranks:
            client.put(f"key.{store.rank}", f"{store.name}-{store.rank}-{store.size}")
            client.barrier(group, tag)
            for rank in ranks:
                if client.get(f"key.{rank}") != f"{store.name}-{rank}-{store.size}":
                    raise CommandError(f"get key.{rank}: returned unexpected value")
        client.barrier()
        if store.rank in ranks[:1]:
            seconds = time.monotonic() - started
            print(f"{_label()}: completed pmi exchange on {len(ranks)} tasks in {seconds:0.3f}s.", flush=True)
    client.finalize()
    return 0


COMMANDS = (
    Command(
        "flux pmi",
        summary="Test the process management interface",
        options=OPTIONS,
        subcommands=(
            Command("flux pmi barrier", barrier, nargs=0, summary="Enter a barrier", options=BARRIER_OPTIONS),
            Command("flux pmi get", get, summary="Print values of keys", options=GET_OPTIONS),
            Command(
                "flux pmi exchange",
                exchange,
                nargs=0,
                summary="Exchange values with all others",
                options=EXCHANGE_OPTIONS,
            ),
        ),
    ),
)
