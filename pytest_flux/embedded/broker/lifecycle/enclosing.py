"""The connection to the enclosing instance, in which this instance is a job.

Through it, we publish our URI and get our resources. Only rank 0 connects, as a client of the local socket.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING, Any

from pytest_flux.environment.site_environ import RUNDIR_PREFIX
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.message import (
    FLAG_STREAMING,
    NODEID_ANY,
    REQUEST,
    FrameDecoder,
    Message,
    encode_frame,
    encode_json,
)
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_ERR
from pytest_flux.reactor.stream import Stream
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, gethostname, socket

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.reactor.reactor import Reactor

_TIMEOUT = 10.0
"""Seconds to wait for an answer that we cannot do without."""

_CHUNK = 1 << 16


class Enclosing:
    """The connection to the enclosing instance. Raises OSError or ProtocolError if it cannot be opened."""

    def __init__(self, reactor: Reactor, attributes: Attributes, log: BrokerLog) -> None:
        self._monotonic = reactor.monotonic
        self._time = reactor.clock.time
        # How much our time is ahead of that of the enclosing instance, which may have a clock that a test moves.
        self._ahead = 0.0
        self._attributes = attributes
        self._log = log
        self._jobid = parse_fluid(attributes.get("jobid") or "")
        self._decoder = FrameDecoder()
        self._callbacks: dict[int, Callable[[Message], None]] = {}
        self._matchtags = count(1)
        self._resources: ResourceSet | None = None
        self._answered = False
        self.on_expiration: Callable[[float], None] | None = None
        uri = attributes.get("parent-uri") or ""
        self._socket = socket(AF_UNIX, SOCK_STREAM)
        try:
            self._socket.connect(uri.removeprefix("local://"))
            if self._socket.recv(1) != b"\0":
                raise ProtocolError("the enclosing instance refuses the connection", uri)
        except BaseException:
            self._socket.close()
            raise
        self._stream = Stream(reactor, self._socket, self._receive, self._lost)
        if attributes.get("clock.mode") != "shared":
            self._rpc("clock.now", {}, self._told_time)
        request = {"id": self._jobid, "key": "R", "flags": 0}
        self._rpc("job-info.update-watch", request, self._told_resources, streaming=True)

    def introduce(self) -> None:
        """Publish the URI of this instance, and its critical ranks."""
        attributes = self._attributes
        path = (attributes.get("local-uri") or "").removeprefix("local://")
        # Unless the path marks it as fake, clients would try to log in to the site's host of that name.
        is_unsafe = attributes.has_fake_nodes and f"/{RUNDIR_PREFIX}" not in path
        host = gethostname() if is_unsafe else attributes.get("hostname")
        memo = {"uri": f"ssh://{host}{path}"}
        self._rpc("job-manager.memo", {"id": self._jobid, "memo": memo}, _ignore)
        ranks = attributes.get("broker.critical-ranks") or ""
        self._rpc("job-exec.critical-ranks", {"id": self._jobid, "ranks": ranks}, _ignore)

    def watch_failures(self, failed: Callable[[int], object]) -> None:
        """Call ``failed`` with our rank of each node that the job loses; for nodes that have no broker."""

        def told_event(message: Message) -> None:
            context = {} if message.errnum else json.loads(message.json()["event"]).get("context", {})
            found = re.search(r"\(shell rank (\d+)\)", context.get("note", ""))
            if found and context.get("type") == "node-failure":
                failed(int(found[1]))

        request = {"id": self._jobid, "path": "eventlog", "flags": 0}
        self._rpc("job-info.eventlog-watch", request, told_event, streaming=True)

    def offline_ranks(self) -> list[int]:
        """Our ranks of the job's nodes that the enclosing instance has lost. Waits for a limited time."""
        offline = set(decode_idset(self._resource_status().get("offline", "")))
        return [rank for rank, outer_rank in enumerate(self.resources() or ()) if outer_rank in offline]

    def all_resources(self) -> ResourceSet | None:
        """The resources of the enclosing instance itself; None if unknown. Waits for a limited time."""
        status = self._resource_status()
        return ResourceSet.decode(status["R"]) if status else None

    def _resource_status(self) -> dict[str, Any]:
        from pytest_flux.client.connection import Connection

        try:
            with Connection(self._attributes.get("parent-uri") or "", timeout=_TIMEOUT) as outer:
                return dict(outer.rpc("resource.status", nodeid=0).get())
        except OSError:
            return {}

    def resources(self) -> ResourceSet | None:
        """The resources of the job in which this instance runs; None if unknown. Waits for a limited time."""
        deadline = self._monotonic() + _TIMEOUT
        while not self._answered and self._stream.is_open and self._monotonic() < deadline:
            self._socket.settimeout(max(0.01, deadline - self._monotonic()))
            try:
                data = self._socket.recv(_CHUNK)
            except OSError:
                break
            finally:
                if self._stream.is_open:
                    self._socket.setblocking(False)
            if not data:
                break
            self._receive(data)
        return self._resources

    def _rpc(
        self, topic: str, payload: dict[str, Any], callback: Callable[[Message], None], *, streaming: bool = False
    ) -> None:
        matchtag = next(self._matchtags)
        self._callbacks[matchtag] = callback
        flags = FLAG_STREAMING if streaming else 0
        message = Message(
            REQUEST, topic, encode_json(payload), flags=flags, aux1=NODEID_ANY, aux2=matchtag, routes=[]
        )
        self._stream.write(encode_frame(message))

    def _receive(self, data: bytes) -> None:
        try:
            messages = self._decoder.feed(data)
        except ProtocolError:
            self._stream.close()
            return
        for message in messages:
            callback = self._callbacks.get(message.matchtag)
            if callback is not None:
                callback(message)

    def _told_time(self, message: Message) -> None:
        """Compare our time with the enclosing instance's. An instance without a virtual clock sends an error."""
        if not message.errnum:
            self._ahead = self._time() - float(message.json()["now"])

    def _told_resources(self, message: Message) -> None:
        try:
            if not message.errnum:
                self._resources = ResourceSet.decode(message.json()["R"])
                if self._resources.expiration:
                    self._resources.expiration += self._ahead
        except (ProtocolError, KeyError) as error:
            self._log.write(LOG_ERR, f"R of the enclosing instance: {error}", "resource")
        if self._answered and self._resources is not None and self.on_expiration is not None:
            self.on_expiration(self._resources.expiration)
        self._answered = True

    def _lost(self) -> None:
        """Do nothing: if the enclosing instance ends, it ends this instance like any other job."""


def _ignore(_: Message) -> None:
    """Ignore an answer."""


def find_enclosing(reactor: Reactor, attributes: Attributes, log: BrokerLog) -> Enclosing | None:
    """Connect to the enclosing instance; None if there is none, or if it cannot be reached, which is logged."""
    if not attributes.get("parent-uri") or not attributes.get("jobid"):
        return None
    try:
        return Enclosing(reactor, attributes, log)
    except (OSError, ProtocolError) as error:
        log.write(LOG_ERR, f"error opening {attributes.get('parent-uri')}: {error}")
        return None
