"""A blocking connection to one broker, and the requests that are sent over it.

The classes Connection and Rpc are in one module because they need each other: a connection creates an Rpc, and the
Rpc waits through the connection.
"""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable, Iterator, Sequence

from pytest_flux.client import waiting
from pytest_flux.client.core import NODEID_UPSTREAM, Call, ClientCore
from pytest_flux.client.timeouts import optional_seconds
from pytest_flux.environment import login_node
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import (
    FLAG_NORESPONSE,
    NODEID_ANY,
    REQUEST,
    ROLE_NONE,
    USERID_UNKNOWN,
    Message,
    encode_frame,
    encode_json,
)
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.sockets import AF_UNIX, LONGEST_POLL, SOCK_STREAM, gethostname, socket, socketpair
from pytest_flux.system.unpatched import os, select, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from typing_extensions import Self

    from pytest_flux.client.timeouts import Timeout

    Payload = dict[str, Any] | bytes | None


# Connecting to a broker: through a local socket, or through a `flux relay` that ssh starts on another host.

SYSTEM_URI = "local:///run/flux/local"
"""The URI of the system instance, as in flux-core's packages."""

RETRIES_VARIABLE = login_node.RETRIES
"""The environment variable with the number of retries if no broker listens yet."""

SSH_VARIABLE = "FLUX_SSH"
"""The environment variable with the program to use instead of ssh."""

_RETRIES = 5
_FIRST_DELAY = 0.016
_LONGEST_DELAY = 2.0
_LOCAL, _SSH = "local://", "ssh://"
_MAX_PATH = 107
NODE_MARK = ".node"
"""The suffix of an empty file beside the socket of a broker that wants to know on which fake node its clients run."""

# Let a shell start ssh in the background and then exit, so that process 1 reaps ssh, and ssh ignores ^C. Descriptor 3
# preserves stdin: the shell would replace it by /dev/null for background programs.
_LAUNCHER = 'exec 3<&0; "$@" <&3 3<&- &'


def default_uri() -> str:
    """The value of ``FLUX_URI``. If that is not set or empty, the URI of the system instance."""
    return login_node.instance_uri(os.environ) or SYSTEM_URI


def local_path(uri: str) -> str:
    """The path of the socket that ``uri`` names. Raises ValueError for any URI but ``local://PATH``."""
    path = uri[len(_LOCAL) :] if uri.startswith(_LOCAL) else ""
    if not path:
        raise ValueError(f"cannot connect to {uri!r}: expected local://PATH or ssh://HOST/PATH")
    if len(os.fsencode(path)) > _MAX_PATH:
        raise ValueError(f"cannot connect to {uri!r}: the path is longer than {_MAX_PATH} bytes")
    return path


def connect(uri: str, *, is_relay: bool = False) -> socket:
    """Connect to the broker, and return the socket.

    The caller must read the broker's greeting, which says whether the broker accepts us. ``is_relay`` means that
    ssh has started this process on the broker's host.

    As flux-core does, this retries for about half a second, with growing delays: a broker that is just starting
    creates its socket a moment before it listens. Raises OSError, whose text has the URI, and ValueError for a
    malformed URI or retry count.
    """
    uri = login_node.trim_uri(uri)
    needs_same_node = uri.startswith(_LOCAL) and not is_relay
    if uri.startswith(_SSH):
        if not _is_here(uri):
            return _connect_by_ssh(uri)
        uri = f"{_LOCAL}/" + uri[len(_SSH) :].partition("/")[2]
    path = local_path(uri)
    retries = _retry_count()
    delay = _FIRST_DELAY
    while True:
        sock = socket(AF_UNIX, SOCK_STREAM)
        try:
            sock.connect(path)
        except OSError as error:
            sock.close()
            if retries <= 0:
                raise OSError(error.errno or errno.EIO, error.strerror, uri) from None
        else:
            if "PYTEST_FLUX_CLOCK" in os.environ:
                # A broker with a virtual clock needs our process id to see that we are waiting for it. It cannot
                # always ask the socket: not on every OS, and not behind `flux proxy`.
                _introduce(sock, "connector-local.pid", {"pid": os.getpid()})
            if needs_same_node and os.access(path + NODE_MARK, os.F_OK):
                _introduce_node(sock)
            return sock
        retries -= 1
        waiting.sleep(delay)
        delay = min(delay * 2, _LONGEST_DELAY)


def _introduce_node(sock: socket) -> None:
    from pytest_flux.environment import fake_node

    _introduce(sock, "connector-local.node", {"host": os.environ.get(fake_node.HOST, ""), "pid": os.getpid()})


def _introduce(sock: socket, topic: str, payload: dict[str, Any]) -> None:
    """Tell an embedded broker a fact about this process."""
    message = Message(REQUEST, topic, encode_json(payload), flags=FLAG_NORESPONSE, aux1=NODEID_ANY, routes=[])
    try:
        sock.sendall(encode_frame(message))
    except OSError:
        # The caller finds out when it reads the greeting.
        return


def _retry_count() -> int:
    text = os.environ.get(RETRIES_VARIABLE)
    if text is None or text == login_node.BLOCKED:
        return _RETRIES
    try:
        count = int(text)
    except ValueError:
        count = -1
    if count < 0:
        raise ValueError(f"{RETRIES_VARIABLE}={text}: expected a number of retries")
    return count


def _is_here(uri: str) -> bool:
    """Whether to connect without ssh: the host is a fake node, or it is this one and ``FLUX_SSH`` is not set."""
    from pytest_flux.environment import ssh_guard
    from pytest_flux.environment.site_environ import names_fake_node

    has_own_ssh = os.environ.get(SSH_VARIABLE) not in (None, ssh_guard.COMMAND)
    # Even if the socket is gone, as after a batch job: ssh would not find it either, and may ask for a password.
    return names_fake_node(uri) or (not has_own_ssh and uri.startswith(f"{_SSH}{gethostname()}/"))


def _connect_by_ssh(uri: str) -> socket:
    """Connect to the relay that ssh starts. If ssh fails, the connection ends without a greeting."""
    from pytest_flux.client.ssh import ssh_command

    command = ssh_command(uri, os.environ)
    ours, theirs = socketpair(AF_UNIX, SOCK_STREAM)
    descriptor = theirs.fileno()
    actions = [(os.POSIX_SPAWN_DUP2, descriptor, 0), (os.POSIX_SPAWN_DUP2, descriptor, 1)]
    words = ["/bin/sh", "-c", _LAUNCHER, "sh", *command]
    pid = os.posix_spawn("/bin/sh", words, os.environ, file_actions=actions)
    theirs.close()
    os.waitpid(pid, 0)
    return ours


def relay(pairs: Sequence[tuple[int, int]]) -> None:
    """Copy data between pairs of descriptors (source, target), until one of the sources ends.

    ssh connections and `flux proxy` use this. No pair blocks another one: a client may send thousands of requests
    before it reads the first response.
    """
    rest = dict.fromkeys(pairs, b"")
    for pair in pairs:
        for descriptor in pair:
            os.set_blocking(descriptor, False)
    while True:
        _wait_for_any(rest)
        for (source, target), data in rest.items():
            try:
                if not data and not (data := os.read(source, _CHUNK)):
                    return
                rest[source, target] = data
                rest[source, target] = data[os.write(target, data) :]
            except BlockingIOError:
                continue
            except OSError:
                return


def _wait_for_any(rest: dict[tuple[int, int], bytes]) -> None:
    """Wait until at least one pair can continue.

    A pair with data that was read but not written yet waits for its target. Any other pair waits for its source.
    """
    awaited: dict[int, int] = {}
    for (source, target), data in rest.items():
        descriptor, event = (target, select.POLLOUT) if data else (source, select.POLLIN)
        awaited[descriptor] = awaited.get(descriptor, 0) | event
    poll = select.poll()
    for descriptor, events in awaited.items():
        poll.register(descriptor, events)
    poll.poll()


_CHUNK = 1 << 16
# The most reads after a deadline: more than a socket's buffer holds, but a flood of messages must not prolong a wait.
_LAST_READS = 64
_MAX_WRITE = 1 << 20
_HUNG_UP = "the broker closed the connection"


def describe_hang_up(uri: str, *, has_greeting: bool) -> str:
    """The reason for the end of a connection. Before the broker's greeting, we have only talked to ssh."""
    if not has_greeting and uri.startswith(_SSH) and not _is_here(uri):
        program = os.environ.get(SSH_VARIABLE)
        return "ssh failed before it reached the broker" + (f" ({SSH_VARIABLE}={program})" if program else "")
    return _HUNG_UP


def core_from_environ() -> ClientCore:
    """The state of a new connection, with the credentials in ``FLUX_HANDLE_USERID`` and ``FLUX_HANDLE_ROLEMASK``."""
    return ClientCore(
        userid=int(os.environ.get("FLUX_HANDLE_USERID", USERID_UNKNOWN)),
        rolemask=int(os.environ.get("FLUX_HANDLE_ROLEMASK", str(ROLE_NONE)), 0),
    )


class Connection:
    """The base class of :class:`~pytest_flux.client.handle.Flux`. It sends requests and receives responses.

    Attributes that are not described here are internal.
    """

    def __init__(self, uri: str | None = None, *, timeout: Timeout | None = None) -> None:
        self.uri = uri or default_uri()
        self.timeout = optional_seconds(timeout)
        # True during each system call, until its result has been recorded. If a signal handler raises an exception
        # meanwhile (KeyboardInterrupt, or the time limit of pytest-timeout), the value stays true. The connection is
        # then unusable, because the position in the stream is lost.
        self.interrupted = False
        self._answered: deque[Rpc] = deque()
        self._core = core_from_environ()
        self._socket = connect(self.uri)
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)
        try:
            waiting.before_request(waiting.GREETING)
            self.wait_for(lambda: self._core.ready, timeout, "no greeting")
        except BaseException:
            self.close()
            raise
        self._socket.setblocking(False)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.uri}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def fileno(self) -> int:
        """The descriptor for your own event loop: call :meth:`dispatch` when it is readable.

        While :attr:`has_output` is true, call it also when the descriptor is writable.
        """
        return self._socket.fileno()

    @property
    def has_output(self) -> bool:
        """Whether requests are waiting to be sent, because the broker does not accept them fast enough."""
        return bool(self._core.output)

    def rpc(
        self,
        topic: str,
        payload: Payload = None,
        *,
        nodeid: int = NODEID_ANY,
        streaming: bool = False,
        timeout: Timeout | None = None,
    ) -> Rpc:
        """Send a request, and return an :class:`Rpc` with which to read its responses.

        A ``payload`` that is a dict is sent as JSON, bytes are sent unchanged. ``nodeid`` is the rank of the broker
        that must answer. NODEID_ANY means the first broker on the way to rank 0 that has the service, NODEID_UPSTREAM
        the parent. ``timeout`` is the limit, in seconds, of each wait for a response; the default is that of the
        connection. Raises FluxError if ``nodeid`` is not a rank.
        """
        waiting.before_request(topic)
        rpc = Rpc(self, topic, nodeid, streaming=streaming, timeout=self.timeout if timeout is None else timeout)
        self._core.begin(rpc, encode_payload(payload), self._rank_if_upstream(nodeid))
        self._send()
        return rpc

    def act_as(self, userid: int, rolemask: int | None = None) -> None:
        """Send further requests as another user or role. Brokers honor this only for the instance owner."""
        self._core.userid = userid
        if rolemask is not None:
            self._core.rolemask = rolemask

    def post(
        self, topic: str, payload: Payload = None, nodeid: int = NODEID_ANY, flags: int = FLAG_NORESPONSE
    ) -> None:
        """Send a request that needs no response, and wait until it is sent."""
        self._core.post(topic, encode_payload(payload), nodeid, self._rank_if_upstream(nodeid), flags)
        self._flush(topic)

    def abandon(self, rpc: Rpc) -> None:
        """Discard all current and future responses to ``rpc``."""
        self._core.abandon(rpc)

    def dispatch(self, timeout: Timeout | None = 0) -> None:
        """Send and receive without waiting, then call the callbacks that were set with ``Rpc.then``.

        If there is nothing to do yet, wait up to ``timeout`` seconds (None: forever). Raises ConnectionError if the
        broker is gone and no callback is left to call.
        """
        try:
            self._exchange(0 if self._answered else optional_seconds(timeout))
        except ConnectionError:
            if not self._answered:
                raise
        while self._answered:
            rpc = self._answered.popleft()
            if rpc.callback is not None and rpc.is_ready():
                rpc.callback(rpc)

    def announce(self, rpc: Rpc) -> None:
        """Queue one callback for each response that has arrived for ``rpc``. The next :meth:`dispatch` runs them."""
        self._answered.extend(rpc for _ in rpc.responses)

    def flush(self) -> None:
        """Wait until everything is sent. Responses that arrive meanwhile are kept. Raises TimeoutError."""
        self._flush("")

    def _flush(self, topic: str) -> None:
        waiting.before_request(topic)
        self._send()
        self.wait_for(lambda: not self._core.output, self.timeout, "the broker did not accept all pending data")

    def wait_for(self, is_done: Callable[[], bool], timeout: Timeout | None, complaint: str) -> None:
        """Send and receive until ``is_done()`` is true. Raises TimeoutError, whose text begins with ``complaint``."""
        timeout = optional_seconds(timeout)
        deadline = None if timeout is None else time.monotonic() + timeout
        while not is_done():
            left = None if deadline is None else deadline - time.monotonic()
            if left is not None and left <= 0:
                if self._is_done_with_pending_input(is_done):
                    return
                raise TimeoutError(f"{complaint} within {timeout:g} s ({self.uri})")
            self._exchange(left)

    def _is_done_with_pending_input(self, is_done: Callable[[], bool]) -> bool:
        """Read what has already arrived, so that a wait with a timeout of 0 sees it."""
        self._refuse_if_interrupted()
        self._poll.modify(self._socket, select.POLLIN)
        for _ in range(_LAST_READS):
            if not self._poll.poll(0):
                break
            self._read()
            if is_done():
                return True
        return False

    def _send(self) -> None:
        """Send without waiting. Do not receive: an event loop that waits on ``fileno`` would miss the responses."""
        self._refuse_if_interrupted()
        if self._core.ready and self._core.output:
            self._write()

    def _exchange(self, timeout: float | None) -> None:
        """Wait up to ``timeout`` seconds until the socket is ready, then send and receive."""
        self._refuse_if_interrupted()
        flags = select.POLLIN | (select.POLLOUT if self._core.output and self._core.ready else 0)
        self._poll.modify(self._socket, flags)
        wait = None if timeout is None else min(max(timeout, 0), LONGEST_POLL) * 1000
        wait_for_input = acting_for.wait or waiting.wait_for_input
        for _, ready in wait_for_input(self._poll, wait, (self._socket.fileno(),), is_real=True):
            if ready & select.POLLOUT:
                self._write()
            if ready & ~select.POLLOUT:
                self._read()

    def _refuse_if_interrupted(self) -> None:
        if self.interrupted:
            text = "a signal handler has interrupted this connection with an exception; open a new one"
            raise ConnectionAbortedError(errno.ECONNABORTED, text, self.uri)

    def _write(self) -> None:
        output = self._core.output
        self.interrupted = True
        try:
            with memoryview(output) as view:
                sent = self._socket.send(view[:_MAX_WRITE])
        except OSError as error:
            self._check(error)
            sent = 0
        del output[:sent]
        self.interrupted = False

    def _read(self) -> None:
        self.interrupted = True
        try:
            data = self._socket.recv(_CHUNK)
        except OSError as error:
            self._check(error)
            return
        if not data:
            self._check(ConnectionResetError(errno.ECONNRESET, _HUNG_UP))
        try:
            calls = self._core.feed(data)
        except ProtocolError:
            self.interrupted = False
            raise
        except OSError as error:
            # An error without an errno comes from a signal handler.
            self.interrupted = error.errno is None
            raise OSError(error.errno or errno.EPERM, error.strerror, self.uri) from None
        # Queue only requests with a callback, because dispatch() removes only these.
        self._answered.extend(call for call in calls if isinstance(call, Rpc) and call.callback is not None)
        self.interrupted = False

    def _check(self, error: OSError) -> None:
        """Raise an error of the socket, with the URI in its text, unless the socket is just not ready."""
        if error.errno is None:
            # An error without an errno comes from a signal handler, not from a system call.
            raise error
        self.interrupted = False
        if not isinstance(error, BlockingIOError):
            text = error.strerror
            if error.errno in (errno.EPIPE, errno.ECONNRESET):
                text = describe_hang_up(self.uri, has_greeting=self._core.ready)
            raise OSError(error.errno, text, self.uri) from None

    def _rank_if_upstream(self, nodeid: int) -> int:
        """The rank of our broker, which a request to the parent must contain; 0 for other requests."""
        if nodeid != NODEID_UPSTREAM:
            return 0
        return int(self.rpc("attr.get", {"name": "rank"}).get()["value"])


class Rpc(Call):
    """A pending request.

    :meth:`get` returns the response. For a ``streaming`` request, each call returns the next response, and iterating
    yields them all. An error response raises :class:`~pytest_flux.FluxError` on this and every later call.
    ``timeout`` is the default for each wait, in seconds; None waits forever.

    Attributes that are not described here are internal.
    """

    __slots__ = ("_connection", "_last", "callback", "timeout")

    def __init__(
        self,
        connection: Connection,
        topic: str,
        nodeid: int,
        *,
        streaming: bool = False,
        timeout: Timeout | None = None,
    ) -> None:
        super().__init__(topic, nodeid, streaming=streaming)
        self.timeout = optional_seconds(timeout)
        self.callback: Callable[[Rpc], None] | None = None
        self._connection = connection
        self._last: Message | None = None

    def get(self, timeout: Timeout | None = None) -> dict[str, Any]:
        """Return the response's JSON object, or an empty dict if it has no payload.

        Raises FluxError for an error response, TimeoutError if no response arrives, ConnectionError if the broker is
        gone, and ProtocolError if the payload is not a JSON object.
        """
        message = self.get_message(timeout)
        return message.json() if message.payload else {}

    def get_bytes(self, timeout: Timeout | None = None) -> bytes:
        """Return the raw payload, which may be empty. Raises the same errors as :meth:`get`."""
        return self.get_message(timeout).payload or b""

    def get_text(self, timeout: Timeout | None = None) -> str:
        """Return the payload as a string, without the trailing NUL. Invalid UTF-8 is decoded to surrogates."""
        return self.get_bytes(timeout).rstrip(b"\0").decode("utf-8", "surrogateescape")

    def get_message(self, timeout: Timeout | None = None) -> Message:
        """Return the response message without decoding its payload."""
        message = self.take(timeout)
        if message.errnum:
            raise FluxError(message.errnum, message.text())
        return message

    def take(self, timeout: Timeout | None = None) -> Message:
        """Return the response message, even if it is an error. Raises TimeoutError or ConnectionError."""
        if self._last is not None and (not self.streaming or self._last.errnum):
            return self._last
        if self.abandoned:
            raise ValueError(f"the request {self.topic} was abandoned")
        seconds = self.timeout if timeout is None else optional_seconds(timeout)
        if not self.responses:
            error_message = f"no response to {self.topic} from {_describe_nodeid(self.nodeid)}"
            self._connection.wait_for(self.is_ready, seconds, error_message)
        self._last = self.responses.popleft()
        return self._last

    def then(self, callback: Callable[[Rpc], None]) -> None:
        """Make ``Flux.dispatch`` call ``callback``, with this Rpc as argument, whenever a response has arrived.

        The callback may read any number of the responses.
        """
        self.callback = callback
        self._connection.announce(self)

    def is_ready(self) -> bool:
        """Whether a response has arrived, so that :meth:`get` will not wait."""
        return bool(self.responses)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        """Every response of the stream, until it ends with ENODATA; other errors are raised."""
        while True:
            try:
                yield self.get()
            except FluxError as error:
                if error.errnum != errno.ENODATA:
                    raise
                return

    def __contains__(self, response: object) -> bool:
        # Python would compare a key with whole responses, and read the only response of a plain request forever.
        if isinstance(response, (str, bytes)):
            raise TypeError(f"{response!r} in an Rpc: read the response first, as in {response!r} in rpc.get()")
        return response in (iter(self) if self.streaming else [self.get()])

    def cancel(self, topic: str | None = None) -> None:
        """Ask the service to end the stream, which then ends with ENODATA (RFC 6, "Cancellation").

        The default ``topic`` is ``<service>.cancel``. Some services use another one, for example
        ``job-info.eventlog-watch-cancel``. Others, such as ``groups``, cannot end a stream: it lasts until the
        connection is closed. If either side has closed the connection, the stream has ended, and this does nothing.
        """
        # Send nothing on an interrupted connection: this would raise an error that hides the exception of the signal
        # handler.
        if self.finished or self._connection.interrupted or self._connection.fileno() < 0:
            return
        service = self.topic.partition(".")[0]
        try:
            self._connection.post(topic or f"{service}.cancel", {"matchtag": self.matchtag}, self.nodeid)
        except ConnectionError:
            # The next use of the connection reports that the broker is gone.
            return

    def abandon(self) -> None:
        """Discard all current and future responses, without notifying the service."""
        self._connection.abandon(self)


def encode_payload(payload: Payload) -> bytes | None:
    """Encode a payload: a dict becomes JSON, bytes stay as they are."""
    return encode_json(payload) if isinstance(payload, dict) else payload


def _describe_nodeid(nodeid: int) -> str:
    """Describe the receiver of a request, for error messages."""
    if nodeid == NODEID_ANY:
        return "the nearest broker that has the service"
    return "the parent broker" if nodeid == NODEID_UPSTREAM else f"rank {nodeid}"
