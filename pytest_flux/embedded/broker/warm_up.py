"""Start a small throwaway instance in the process from which brokers are forked, to save memory.

When Python runs code for the first time, it specialises the code for the types that it finds, caches the places of
attributes, and creates the tables of keys that the objects of a class share. After a warm-up, all this is in memory
that the brokers share. The warm-up takes a tenth of the time of a broker's start, and saves 0.2 MiB in each broker.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from pytest_flux.embedded.broker.boot.bizcard import Bizcard, machine_identity
from pytest_flux.embedded.broker.boot.boot import Boot, BootError, mapping
from pytest_flux.embedded.broker.boot.methods import Refused
from pytest_flux.embedded.broker.broker import Broker
from pytest_flux.embedded.broker.core import defaults
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.log import BrokerLog
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.taskmap import Taskmap
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system.directories import MAX_RUNDIR
from pytest_flux.system.sockets import gethostname

_SIZE = 2
_LAST_STATE = "run"
_RISING = frozenset(("load-builtins", "join", "config-sync", "init", "quorum", _LAST_STATE))
# Seconds after which the warm-up is abandoned. On an idle machine, it takes four milliseconds.
_TIMEOUT = 0.5
_INTERVAL = 0.001


def warm_up(rundir: str) -> bool:
    """Start an instance of two brokers, with its sockets below ``rundir``, and drop it again.

    Return whether the instance started. A failure, for example because ``rundir`` has a very long path, does no harm:
    brokers then only use more memory.
    """
    directory = f"{rundir}/warm-up"
    if len(os.fsencode(directory)) > MAX_RUNDIR:
        return False
    try:
        os.mkdir(directory, 0o700)
    except OSError:
        return False
    reactor = Reactor()
    brokers: list[Broker] = []
    try:
        _boot(reactor, directory, brokers)
        return brokers[-1].state_machine.state == _LAST_STATE
    except (BootError, FluxError, OSError):
        return False
    finally:
        for broker in brokers:
            broker.close()
        reactor.close()
        os.rmdir(directory)


def _boot(reactor: Reactor, directory: str, brokers: list[Broker]) -> None:
    cards = {str(rank): _card(directory, rank) for rank in range(_SIZE)}
    brokers += (_broker(reactor, directory, rank, cards) for rank in range(_SIZE))
    for broker in brokers:
        broker.start()

    def look() -> None:
        states = [broker.state_machine.state for broker in brokers]
        if states[-1] == _LAST_STATE or not _RISING.issuperset(states):
            reactor.stop()
        else:
            reactor.call_later(_INTERVAL, look)

    look()
    reactor.call_later(_TIMEOUT, reactor.stop)
    reactor.run()


def _card(directory: str, rank: int) -> str:
    return Bizcard(gethostname(), (f"ipc://{directory}/tbon-{rank}",), machine=machine_identity()).encode()


def _broker(reactor: Reactor, directory: str, rank: int, cards: dict[str, str]) -> Broker:
    attributes = Attributes()
    log = BrokerLog(attributes)
    boot = Boot(_Store(rank, cards), lambda _: None)
    settings = {
        "rank": str(rank),
        "size": str(_SIZE),
        "version": defaults.VERSION,
        "hostname": gethostname(),
        "rundir": directory,
        "local-uri": f"local://{directory}/local-{rank}",
        "broker.mapping": mapping(boot),
        "jobid-path": "/",
        # -1 prints no messages at all.
        "log-critical-level": "-1",
        "log-stderr-level": "-1",
        **defaults.ATTRIBUTES,
    }
    for name, value in settings.items():
        attributes.set(name, value)
    log.initialize(rank, lambda _: None)
    return Broker(reactor, attributes, {}, log, boot)


class _Store:
    """A replacement for the PMI server: two brokers in one process could not use a real one."""

    method = "warm-up"
    name = "warm-up"
    size = _SIZE
    hosts: Sequence[Mapping[str, str]] = ()

    def __init__(self, rank: int, cards: dict[str, str]) -> None:
        self.rank = rank
        self._values = {"PMI_process_mapping": Taskmap.single(_SIZE).encode_pmi(), **cards}

    def initialize(self) -> None:
        pass

    def get(self, key: str) -> str:
        if key not in self._values:
            raise Refused(key)
        return self._values[key]

    def get_many(self, keys: Sequence[str]) -> list[str | None]:
        return [self._values.get(key) for key in keys]

    def put(self, key: str, value: str) -> None:
        # Do nothing: both brokers of the warm-up already know all cards.
        pass

    def barrier(self) -> None:
        pass

    def finalize(self) -> None:
        pass

    def abort(self, code: int, message: str) -> None:
        pass

    def close(self) -> None:
        pass
