"""The `start` service on RUNDIR/start: list, kill, wait for and start single brokers.

Requests and errors are those of flux-core's `flux start`, whose own tests use this service to cause faults. We add
one key: with ``is_excused`` in ``start.kill``, the end of that broker does not start the exit timeout.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.launcher.spec import LaunchError
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import REQUEST, ROLE_OWNER, Message, encode_json
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.reactor.usock import Connection, UsockServer
from pytest_flux.system.stderr import report
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.system.sockets import socket


class Brokers(Protocol):
    """The brokers that the service controls."""

    def pids(self) -> list[int]:
        """Process ids in the order of ranks; -1 for ranks that are not running."""

    def pid(self, rank: int) -> int:
        """Process id of a rank; -1 if it is not running. Raises LookupError if there is no such rank."""

    def exit_code_of(self, rank: int) -> int:
        """Exit code of a rank that has ended; 0 while it is running."""

    def excuse(self, rank: int) -> None:
        """Let the running broker of a rank end without starting the exit timer."""

    def start(self, rank: int) -> None:
        """Start a rank that is not running. Raises LaunchError."""


class ControlService:
    """Serves clients of our own user, who connect to ``listener`` at ``path``."""

    def __init__(self, reactor: Reactor, path: str, listener: socket, brokers: Brokers, *, verbose: bool) -> None:
        self._brokers = brokers
        self._verbose = verbose
        self._waiting: dict[int, tuple[Connection, Message]] = {}
        self._methods: dict[str, Callable[[Connection, Message], dict[str, Any] | None]] = {
            "start.status": self._status,
            "start.kill": self._kill,
            "start.run": self._run,
        }
        self._server = UsockServer(
            reactor, path, self._receive, self._disconnected, on_connect=self._connected, listener=listener
        )

    def close(self) -> None:
        """Close all connections, and drop waiting requests."""
        self._verbose = False
        self._server.close()

    def ended(self, rank: int) -> None:
        """Answer the client that is waiting for this broker to end, if there is one."""
        waiting = self._waiting.pop(rank, None)
        if waiting is not None:
            self._respond(*waiting, {"exit_rc": self._brokers.exit_code_of(rank)})

    def _receive(self, connection: Connection, message: Message) -> None:
        if message.type != REQUEST or message.topic is None:
            if self._verbose:
                report(f"drop message from {connection.uuid:.5}")
            return
        if message.topic == "disconnect":
            return
        try:
            if message.topic == "start.wait":
                self._wait(connection, message)
                return
            method = self._methods.get(message.topic)
            if method is None:
                raise FluxError(errno.ENOSYS, f"Unknown service method '{message.topic}'")
            self._respond(connection, message, method(connection, message))
        except ProtocolError:
            self._respond(connection, message, error=FluxError(errno.EPROTO))
        except FluxError as error:
            self._respond(connection, message, error=error)

    def _respond(
        self,
        connection: Connection,
        request: Message,
        payload: dict[str, Any] | None = None,
        error: FluxError | None = None,
    ) -> None:
        if not request.wants_response:
            return
        if error is not None:
            text = None if error.text is None else error.text.encode() + b"\0"
            response = request.response(text, error.errnum)
        else:
            response = request.response(None if payload is None else encode_json(payload))
        # Set a role, because libflux drops messages without one. Add no routes, because libflux matches a response
        # only if its route stack is empty (RFC 3).
        response.userid = os.getuid()
        response.rolemask = ROLE_OWNER
        connection.send(response)

    def _status(self, connection: Connection, request: Message) -> dict[str, Any]:
        return {"procs": [{"pid": pid} for pid in self._brokers.pids()]}

    def _kill(self, connection: Connection, request: Message) -> None:
        rank, signum = _integers(request, "rank", "signum")
        pid = self._pid(rank)
        if pid < 0:
            return
        if signum == 0:
            raise FluxError(errno.EINVAL)
        if request.json().get("is_excused") is True:
            self._brokers.excuse(rank)
        try:
            # Like flux-core's `flux start`, ignore invalid signal numbers.
            os.kill(pid, signum)
        except OSError, OverflowError:
            return

    def _run(self, connection: Connection, request: Message) -> None:
        (rank,) = _integers(request, "rank")
        if self._pid(rank) >= 0:
            raise FluxError(errno.EEXIST)
        try:
            self._brokers.start(rank)
        except LaunchError as error:
            raise FluxError(errno.EIO, str(error)) from None
        except OSError as error:
            raise FluxError(error.errno or errno.EIO) from None

    def _wait(self, connection: Connection, request: Message) -> None:
        (rank,) = _integers(request, "rank")
        running = self._pid(rank) >= 0
        if rank in self._waiting:
            raise FluxError(errno.EEXIST)
        self._waiting[rank] = (connection, request)
        if not running:
            self.ended(rank)

    def _pid(self, rank: int) -> int:
        try:
            return self._brokers.pid(rank)
        except LookupError:
            raise FluxError(errno.ESRCH) from None

    def _connected(self, connection: Connection) -> None:
        if self._verbose:
            report(f"hi {connection.uuid:.5}")

    def _disconnected(self, connection: Connection) -> None:
        if self._verbose:
            report(f"bye {connection.uuid:.5}")
            report(f"disconnect from {connection.uuid:.5}")
        for rank in [rank for rank, (waiting, _) in self._waiting.items() if waiting is connection]:
            del self._waiting[rank]


def _integers(request: Message, *names: str) -> list[int]:
    """Read integers from the payload. Raises ProtocolError for other values, also for true and 1.0."""
    payload = request.json()
    values = []
    for name in names:
        value = payload.get(name)
        if type(value) is not int:
            raise ProtocolError(f"payload has no integer {name}", request.topic or "")
        values.append(value)
    return values
