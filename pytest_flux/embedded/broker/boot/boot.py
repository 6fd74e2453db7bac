"""Bootstrap: how a broker learns its rank, the size of its instance and its peers, before its reactor runs (RFC 13).

The methods and their order are Flux's: ``config`` (a ``[bootstrap]`` table), ``simple`` (a PMI-1 server at the
descriptor PMI_FD: flux-start, Flux, Hydra, Slurm), ``single``. The environment variables FLUX_PMI_CLIENT_METHODS and
FLUX_PMI_DEBUG work as in Flux.

A broker calls these functions in the order that was recorded from flux-core: bootstrap(), interface_hint()
(unless the attribute tbon.interface-hint is set), mapping(), Boot.exchange().
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, NoReturn

from pytest_flux.embedded.broker.boot.bizcard import Bizcard, machine_identity, require_one_machine
from pytest_flux.embedded.broker.boot.methods import (
    DEFAULT_METHODS,
    BootError,
    Refused,
    Store,
    open_store,
)
from pytest_flux.embedded.broker.core.topology import Topology
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist
from pytest_flux.protocol.taskmap import decode_taskmap

__all__ = ["Boot", "BootError", "PeerCards", "Trace", "bootstrap", "interface_hint", "mapping"]

Trace = Callable[[str], None]

_ALIKE = "pytest-flux.alike"
"""The key with which rank 0 publishes the common part of all other cards, if these differ only in URIs and hosts.

In a large instance, it saves each broker from fetching the cards of all others, as flux-core's brokers do.
"""

_MANY = 32
"""The size of an instance from which on this key is used."""


class Boot:
    """The conversation between this broker and its launcher.

    ``name`` is PMI's kvsname: under Flux, the job id. ``instance_level`` is the level of the enclosing Flux instance;
    None if the launcher is not Flux. With the method ``config``, ``hosts`` has an entry for each rank: ``{host,
    bind?, connect?, parent?}``.
    """

    def __init__(self, store: Store, trace: Trace) -> None:
        self._store = store
        self._trace = trace
        try:
            store.initialize()
        except (Refused, BootError) as error:
            self._fail("initialize", error)
        self.method = store.method
        self.rank = store.rank
        self.size = store.size
        self.name = store.name
        self.hosts = store.hosts
        self._note(f"initialize: rank={self.rank} size={self.size} name={self.name}: success")
        self.instance_level = self.get("flux.instance-level")

    @property
    def under_flux(self) -> bool:
        """Whether this broker is a task of a Flux job."""
        return self.instance_level is not None

    def get(self, key: str) -> str | None:
        """The value of ``key``; None if it does not exist. Raises BootError if the PMI server is gone."""
        try:
            value = self._store.get(key)
        except Refused as error:
            self._note(f"get key={key}: {error}")
            return None
        except BootError as error:
            self._fail(f"get key={key}", error)
        self._note(f"get key={key} value={value}: success")
        return value

    def put(self, key: str, value: str) -> None:
        """Set ``key``. Other brokers can read it after the next barrier. Raises BootError."""
        self._call(f"put key={key}", lambda: self._store.put(key, value), f"put key={key} value={value}")

    def barrier(self) -> None:
        """Wait until all brokers have called this. Raises BootError."""
        self._call("barrier", self._store.barrier)

    def finalize(self) -> None:
        """End the conversation, and close the connection. Raises BootError."""
        self._call("finalize", self._store.finalize)

    def exchange(self, card: Bizcard, topology: Topology) -> PeerCards:
        """Publish this broker's card, fetch the cards of all others, and end the conversation.

        Raises BootError, also if some brokers run on another machine. (With the method ``config``, the cards follow
        from the configuration, and ``card`` is not used.)
        """
        if self.size == 1:
            self.finalize()
            return PeerCards([card], card.host, "")
        if self.method != "config":
            card = card._replace(machine=card.machine or machine_identity())
            self.put(str(self.rank), card.encode())
        self.barrier()
        parent = topology.parent(self.rank)
        peers = topology.children(self.rank) if parent is None else [parent, *topology.children(self.rank)]
        # With a configured table, brokers publish no cards, because the table has their URIs.
        own = card._replace(secret=None) if self.method != "config" else None
        is_large = self.size >= _MANY
        try:
            cards = self._whois(peers)
            if is_large and own is not None and parent is None:
                self._whois_others(cards, own)
                self._put_summary([cards[rank] for rank in range(1, self.size)], own)
        except BootError:
            # Enter the second barrier even after an error, because the other brokers are waiting there.
            self.give_up(barriers=1)
            raise
        # A second barrier: flux-core's brokers must know the keys of their peers before the peers connect.
        self.barrier()
        if is_large and own is not None and parent is not None:
            cards = self._get_summary(own) | cards
        self._whois_others(cards, own)
        self.finalize()
        ordered = [cards[rank] for rank in range(self.size)]
        require_one_machine(ordered, self.method)
        endpoint = "" if parent is None else cards[parent].find_uri("ipc://")
        if endpoint is None:
            raise BootError(f"{self.method}: the business card of rank {parent} has no URI to connect to")
        return PeerCards(ordered, encode_hostlist(card.host for card in ordered), endpoint)

    def _put_summary(self, others: Sequence[Bizcard], own: Bizcard) -> None:
        """Publish one card for all ranks but 0, if they are alike. On fake nodes, its host is a hostlist."""
        if all(card._replace(host=own.host, uri=own.uri) == own for card in others):
            hosts = [card.host for card in others]
            summary = own._replace(host=own.host if set(hosts) == {own.host} else encode_hostlist(hosts), uri=())
            # If the value is too long for the server, each broker fetches all cards.
            with suppress(Refused):
                self._store.put(_ALIKE, summary.encode())

    def _get_summary(self, own: Bizcard) -> dict[int, Bizcard]:
        """The cards of all ranks but 0, without their URIs; empty if rank 0 has published no summary."""
        if (text := self.get(_ALIKE)) is None:
            return {}
        if text == own._replace(uri=()).encode():
            return dict.fromkeys(range(1, self.size), own)
        hosts = decode_hostlist(Bizcard.decode(text).host)
        return {rank: Bizcard(host, (), own.pubkey, own.machine) for rank, host in enumerate(hosts, 1)}

    def give_up(self, barriers: int = 2) -> None:
        """Enter the remaining barriers without publishing a card, so that the other brokers notice the failure."""
        try:
            for _ in range(barriers):
                self.barrier()
        except BootError:
            pass

    def _whois_others(self, cards: dict[int, Bizcard], own: Bizcard | None) -> None:
        """Add the missing cards to ``cards`` (see ``_whois``)."""
        cards.update(self._whois([rank for rank in range(self.size) if rank not in cards], own))

    def _whois(self, ranks: Sequence[int], own: Bizcard | None = None) -> dict[int, Bizcard]:
        """The cards of some ranks.

        If the URIs are not needed, pass this broker's card as ``own``, to save time: a card that differs from ``own``
        only in the URIs is not decoded, and ``own`` is returned in its place.
        """
        begin, end = own.frame() if own is not None else ("", "")
        keys = [str(rank) for rank in ranks]
        try:
            values = self._store.get_many(keys)
        except BootError as error:
            self._fail("get business cards", error)
        cards: dict[int, Bizcard] = {}
        for rank, value in zip(ranks, values, strict=True):
            if value is None:
                self._note(f"get key={rank}: key not found")
                raise BootError(f"error fetching bizcard for rank {rank}: {self.method}: get {rank}: key not found")
            if self._trace is not _ignore:
                self._note(f"get key={rank} value={value}: success")
            if own is not None and value.startswith(begin) and value.endswith(end):
                cards[rank] = own
                continue
            try:
                cards[rank] = Bizcard.decode(value)
            except ProtocolError as error:
                raise BootError(f"error decoding rank {rank} business card: {error}") from None
        return cards

    def close(self) -> None:
        """Close the connection without ending the conversation, for example after an error."""
        self._store.close()

    def _call(self, what: str, action: Callable[[], None], done: str = "") -> None:
        try:
            action()
        except (Refused, BootError) as error:
            self._fail(what, error)
        self._note(f"{done or what}: success")

    def _fail(self, what: str, error: Exception) -> NoReturn:
        self._note(f"{what}: {error}")
        raise BootError(f"{self._store.method}: {what.replace(' key=', ' ')}: {error}") from None

    def _note(self, text: str) -> None:
        self._trace(f"bootstrap: {self._store.method}: {text}")


class PeerCards(NamedTuple):
    """The result of :meth:`Boot.exchange`.

    It has the business cards of all ranks in order, their host names (RFC 29), and the URI of the parent, "" for rank
    0.
    """

    cards: Sequence[Bizcard]
    hostlist: str
    parent_endpoint: str


def bootstrap(
    environ: Mapping[str, str],
    config: dict[str, Any],
    hostname: str,
    *,
    method: str | None = None,
    trace: Trace | None = None,
    is_recovery: bool = False,
) -> Boot:
    """Start the conversation with the launcher by ``method``, or if that is None, by the first available method.

    ``trace`` gets a line for each step. Without it, the lines go to stderr if FLUX_PMI_DEBUG is in the environment.
    Raises BootError.
    """
    if trace is None:
        trace = _print if "FLUX_PMI_DEBUG" in environ else _ignore
    open_method = partial(open_store, environ=environ, config=config, hostname=hostname, is_recovery=is_recovery)
    store = _choose(environ, open_method, trace) if method is None else open_method(method)
    if is_recovery and store.method == "config" and environ.get("PMI_RANK", "0") != "0":
        raise BootError("recovery with a [bootstrap] table starts only rank 0: use one broker (--test-size=1)")
    try:
        return Boot(store, trace)
    except BaseException:
        store.close()
        raise


def interface_hint(boot: Boot) -> str | None:
    """The attribute tbon.interface-hint, which Flux passes to the instances that it starts."""
    return boot.get("flux.tbon-interface-hint") if boot.under_flux else None


def mapping(boot: Boot) -> str | None:
    """The attribute broker.mapping: which rank is on which node (RFC 34); None if the launcher does not say.

    With several ranks, Hydra of MPICH 4.0 only describes the first one. As flux-core does, we return this value
    unchanged. Raises BootError for an invalid mapping.
    """
    if boot.size == 1 or boot.method == "config":
        return f"[[0,{boot.size},1,1]]"
    keys = ["PMI_process_mapping"]
    if boot.under_flux:
        keys.insert(0, "flux.taskmap")
    for key in keys:
        value = boot.get(key)
        if value is not None:
            try:
                return decode_taskmap(value).encode_json()
            except ProtocolError as error:
                raise BootError(f"{boot.method}: {key}: {error}") from None
    return None


def _choose(environ: Mapping[str, str], open_method: Callable[[str], Store], trace: Trace) -> Store:
    failure = BootError("FLUX_PMI_CLIENT_METHODS names no method")
    for method in environ.get("FLUX_PMI_CLIENT_METHODS", DEFAULT_METHODS).split():
        trace(f"bootstrap: flux-pmi-client: trying '{method}'")
        try:
            store = open_method(method)
        except BootError as error:
            known = method in DEFAULT_METHODS.split()
            trace(f"bootstrap: {method if known else 'flux-pmi-client'}: {error}")
            failure = error
        else:
            trace(f"bootstrap: {method}: selected")
            return store
    raise failure


def _print(line: str) -> None:
    print(line, file=sys.stderr)


def _ignore(line: str) -> None:
    pass
