"""Authenticated connections between the processes of one test run, which may be on several hosts.

The workers of ``pytest --flux-workers`` are tasks of a job, and execnet needs a stream of bytes to each. pytest
listens, and the workers connect to it. With execnet's own sockets, the worker would listen, and run the code of any
user of the cluster. The standard streams of a job are too slow, because they pass through the KVS, and all its tasks
share them.

Both ends need authentication: a worker runs the code that it receives, and pytest trusts the results that workers
report. So both ends prove that they know a key, with the challenges of :mod:`multiprocessing.connection`. The workers
get the key in their environment, which only their owner can read. After the challenges, only execnet uses the
connection.

On one host, the address is a socket file in a private directory, so that other users cannot connect at all. Between
hosts it is a port. The address then has all IP addresses of our host, because we do not know which network the
workers can reach. Each worker uses the first address that answers with the right key.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import queue
import secrets
import socket
import threading
from collections.abc import Iterator
from multiprocessing import AuthenticationError
from multiprocessing.connection import Connection, answer_challenge, deliver_challenge
from typing import Any, NamedTuple

from pytest_flux import _host
from pytest_flux.system.directories import discard_tree, make_socket_directory
from pytest_flux.system.pipes import NoSigpipe
from pytest_flux.system.sockets import TCP_KEEPIDLE, bind, is_served
from pytest_flux.system.unpatched import fcntl, os, select, tempfile, time

ENVIRONMENT = "PYTEST_FLUX_RENDEZVOUS"
"""The environment variable with the address for tasks."""

LIFELINE = "lifeline"

USERS = "workers"
"""A file in the directory of a node. Every user of the directory holds a shared lock on it."""

_KEY_BYTES = 32
_BACKLOG = 1024
# Seconds in which a new connection must prove that it knows the key.
_HANDSHAKE_TIMEOUT = 10.0
# Seconds after which an idle connection is probed, because a host can vanish without closing it.
_KEEPALIVE = 60
# Children of a killed process may still hold its locks. Wait at most _DYING seconds for the locks, and test
# them every _INTERVAL seconds.
_DYING, _INTERVAL = 5.0, 0.05
# Exceptions of multiprocessing for a wrong key or wrong data.
_FAILURES = (OSError, EOFError, AuthenticationError, ValueError)


class Guest(NamedTuple):
    """A process that has connected: the connection, and the process's description of itself."""

    connection: socket.socket
    about: dict[str, Any]


class Rendezvous:
    """Listens from creation to :meth:`close`. Other processes connect to ``address``. ``guests`` has new connections.

    Connections with the purpose LIFELINE are kept separately: they only tell the process at the other end when this
    process has ended.
    """

    def __init__(self, *, is_local: bool) -> None:
        self.guests: queue.Queue[Guest] = queue.Queue()
        self._key = secrets.token_hex(_KEY_BYTES)
        self._directory = make_socket_directory() if is_local else ""
        try:
            self._socket, places = _listen_here(f"{self._directory}/socket") if is_local else _listen_anywhere()
        except BaseException:
            self._remove_directory()
            raise
        self.address = json.dumps({"key": self._key, "places": places})
        self._closed = False
        self._lifelines: list[socket.socket] = []
        threading.Thread(target=self._accept, name="rendezvous", daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            # Authenticate each connection in its own thread, so that a silent client does not block the others.
            threading.Thread(target=self._welcome, args=[connection], daemon=True).start()

    def _welcome(self, connection: socket.socket) -> None:
        try:
            with _as_messages(connection) as messages:
                deliver_challenge(messages, self._key.encode())
                answer_challenge(messages, self._key.encode())
                about = json.loads(messages.recv_bytes())
            _prepare(connection)
        except _FAILURES:
            connection.close()
            return
        if self._closed:
            connection.close()
        elif LIFELINE in about:
            self._lifelines.append(connection)
        else:
            self.guests.put(Guest(connection, about))

    def close(self) -> None:
        """Stop listening, and close the connections that are still in ``guests``."""
        self._closed = True
        with contextlib.suppress(OSError):
            # Wake the thread that is waiting in accept().
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()
        with contextlib.suppress(queue.Empty):
            while True:
                self.guests.get_nowait().connection.close()
        for connection in self._lifelines:
            connection.close()
        self._remove_directory()

    def _remove_directory(self) -> None:
        if self._directory:
            discard_tree(self._directory)


def _listen_here(path: str) -> tuple[socket.socket, list[Any]]:
    listener = socket.socket(socket.AF_UNIX)
    bind(listener, path, "TMPDIR")
    listener.listen(_BACKLOG)
    return listener, [path]


def _listen_anywhere() -> tuple[socket.socket, list[Any]]:
    dual = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if dual else socket.AF_INET
    listener = socket.create_server(("", 0), family=family, backlog=_BACKLOG, dualstack_ipv6=dual)
    port = listener.getsockname()[1]
    return listener, [[host, port] for host in _our_addresses(is_dual=dual)]


def _our_addresses(*, is_dual: bool) -> list[str]:
    """The addresses of this host, loopback last. Link-local ones are left out: they need an interface's name."""
    import psutil

    up = {name for name, state in psutil.net_if_stats().items() if state.isup}
    families = (socket.AF_INET, socket.AF_INET6) if is_dual else (socket.AF_INET,)
    found = [
        address.address
        for name, addresses in psutil.net_if_addrs().items()
        for address in addresses
        if name in up and address.family in families and "%" not in address.address
    ]
    return sorted(found, key=lambda address: address == "::1" or address.startswith("127."))


def dial(address: str, about: dict[str, Any], timeout: float) -> socket.socket:
    """Connect to a rendezvous. ``about`` describes this process. Raises OSError, TimeoutError."""
    parsed = json.loads(address)
    reasons = []
    for connection in _connect(parsed["places"], timeout):
        try:
            with _as_messages(connection) as messages:
                answer_challenge(messages, parsed["key"].encode())
                deliver_challenge(messages, parsed["key"].encode())
                messages.send_bytes(json.dumps(about).encode())
            _prepare(connection)
        except _FAILURES as error:
            reasons.append(str(error) or type(error).__name__)
            connection.close()
        else:
            return connection
    raise ConnectionRefusedError(f"could not connect to {parsed['places']}: {', '.join(reasons) or 'refused'}")


def node_directory(address: str) -> str:
    """The directory that the processes of one run share on a node. It may not exist yet."""
    # Include FLUX_URI: if there are several brokers on one host, each one counts as a node, with its own socket.
    node = f"{address} {_host.current().facts().inherited_uri or os.environ.get('FLUX_URI', '')}"
    return f"{tempfile.gettempdir()}/pytest-flux-{os.getuid()}-{hashlib.sha256(node.encode()).hexdigest()[:16]}"


def clean_up(address: str) -> None:
    """Remove directories that killed processes of a run have left behind."""
    for place in json.loads(address)["places"]:
        if isinstance(place, str) and not is_served(place):
            discard_tree(os.path.dirname(place))
    directory = node_directory(address)
    deadline = time.monotonic() + _DYING
    while not _remove_unused(directory) and time.monotonic() < deadline:
        time.sleep(_INTERVAL)


def _remove_unused(directory: str) -> bool:
    """Remove the directory of a node, unless a worker holds a lock on it. Return whether it was removed."""
    try:
        descriptor = os.open(f"{directory}/{USERS}", os.O_RDWR)
    except OSError:
        return True
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        discard_tree(directory)
    except OSError:
        return False
    finally:
        os.close(descriptor)
    return True


def _connect(places: list[Any], timeout: float) -> Iterator[socket.socket]:
    """Connect to all addresses at the same time, and yield each connection when it is established."""
    pending: dict[int, socket.socket] = {}
    poll = select.poll()
    deadline = time.monotonic() + timeout
    try:
        for place in places:
            connection = _begin(place)
            if connection is not None:
                pending[connection.fileno()] = connection
                poll.register(connection, select.POLLOUT)
        while pending and time.monotonic() < deadline:
            for descriptor, _ in poll.poll(max(deadline - time.monotonic(), 0) * 1000):
                poll.unregister(descriptor)
                connection = pending.pop(descriptor)
                if connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    connection.close()
                    continue
                connection.setblocking(True)
                yield connection
    finally:
        for connection in pending.values():
            connection.close()


def _begin(place: Any) -> socket.socket | None:  # noqa: ANN401 - of JSON: a path, or host and port
    if isinstance(place, str):
        family = socket.AF_UNIX
    elif ":" in place[0]:
        family = socket.AF_INET6
    else:
        family = socket.AF_INET
    try:
        connection = socket.socket(family)
    except OSError:
        return None
    # For a local socket, wait until its owner accepts us. Over TCP, connect in the background.
    connection.setblocking(isinstance(place, str))
    try:
        connection.connect(place if isinstance(place, str) else tuple(place))
    except BlockingIOError:
        pass
    except OSError:
        connection.close()
        return None
    return connection


@contextlib.contextmanager
def _as_messages(connection: socket.socket) -> Iterator[Connection]:
    """Turn a socket into a connection of multiprocessing, with a time limit."""
    _limit(connection, _HANDSHAKE_TIMEOUT)
    messages = Connection(os.dup(connection.fileno()))
    try:
        with NoSigpipe():
            yield messages
    finally:
        messages.close()
        _limit(connection, 0.0)


def _limit(connection: socket.socket, seconds: float) -> None:
    # Do not use settimeout(): it makes the descriptor non-blocking, which multiprocessing does not expect.
    import struct

    value = struct.pack("ll", int(seconds), 0)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, value)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, value)


def _prepare(connection: socket.socket) -> None:
    if connection.family == socket.AF_UNIX:
        return
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if TCP_KEEPIDLE:
        connection.setsockopt(socket.IPPROTO_TCP, TCP_KEEPIDLE, _KEEPALIVE)
