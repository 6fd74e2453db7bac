"""Sockets for brokers, launcher and client, directly from `_socket`, the C part of the module `socket`.

Importing `socket` itself turns hundreds of constants into enums. That takes a tenth of the run time of `flux
getattr`, and costs each broker memory. It is also the module that tests patch (see ``unpatched.py``).
"""

from __future__ import annotations

import _socket
import errno
import struct
from _socket import (
    AF_UNIX,
    CMSG_LEN,
    MSG_DONTWAIT,
    MSG_PEEK,
    SCM_RIGHTS,
    SHUT_RDWR,
    SOCK_STREAM,
    SOL_SOCKET,
    getdefaulttimeout,
    gethostname,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from typing_extensions import Buffer

__all__ = [
    "AF_UNIX",
    "LONGEST_POLL",
    "MSG_DONTWAIT",
    "MSG_PEEK",
    "SHUT_RDWR",
    "SOCK_STREAM",
    "TCP_KEEPIDLE",
    "accept",
    "bind",
    "gethostname",
    "is_served",
    "peer_credentials",
    "peer_path",
    "receive_descriptors",
    "send_descriptors",
    "socket",
    "socketpair",
]

LONGEST_POLL = 2e6
"""The longest wait in seconds, 23 days: poll(2) takes at most 31 bits of milliseconds."""

_PEER_CREDENTIALS: int = getattr(_socket, "SO_PEERCRED", 0)
"""The socket option with the peer's credentials, which only Linux has."""

TCP_KEEPIDLE: int = getattr(_socket, "TCP_KEEPIDLE", 0) or getattr(_socket, "TCP_KEEPALIVE", 0)
"""Seconds until the kernel probes a silent peer. macOS has another name for the option."""

_NO_SIGNAL: int = getattr(_socket, "MSG_NOSIGNAL", 0)
"""The flag with which a write to a closed connection raises no SIGPIPE. Old versions of macOS lack it."""

_NO_SOCKETS = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS)
"""The answers of file systems without special files, such as FAT, SMB and the shared folders of virtual machines."""

_INT = struct.calcsize("i")

# Brokers send for each message, and this is faster than super().
_send, _sendall = _socket.socket.send, _socket.socket.sendall


class socket(_socket.socket):  # noqa: N801 - named like its base class
    """A socket that does not depend on the settings of the process, which tests change.

    It starts out blocking despite ``socket.setdefaulttimeout()``, and never causes SIGPIPE (see ``pipes.py``).
    """

    __slots__ = ()

    def __init__(self, family: int = -1, type: int = -1, *, fileno: int | None = None) -> None:
        super().__init__(family, type, -1, fileno)
        if getdefaulttimeout() is not None:
            self.setblocking(True)

    def send(self, data: Buffer, flags: int = 0, /) -> int:
        """Send some of the data, and return the number of bytes."""
        try:
            return _send(self, data, flags | _NO_SIGNAL)
        finally:
            # A traceback keeps this frame, and a view in it would keep the caller from resizing its buffer.
            del data

    def sendall(self, data: Buffer, flags: int = 0, /) -> None:
        """Send all of the data."""
        _sendall(self, data, flags | _NO_SIGNAL)


def socketpair(family: int = AF_UNIX, type: int = SOCK_STREAM) -> tuple[socket, socket]:
    """Return two connected, blocking sockets."""
    one, other = _socket.socketpair(family, type)
    return socket(family, type, fileno=one.detach()), socket(family, type, fileno=other.detach())


def bind(listener: _socket.socket, path: str, setting: str) -> None:
    """Bind a UNIX socket. If its directory is unfit, the OSError names the ``setting`` that has chosen it."""
    try:
        listener.bind(path)
    except OSError as error:
        if error.errno not in _NO_SOCKETS:
            raise
        text = (
            f"this file system cannot hold UNIX sockets ({error.strerror}); "
            f"set {setting} to a short path on a local file system"
        )
        raise OSError(error.errno, text, path) from None


def accept(listener: socket) -> socket:
    """Accept the next client, and return its connection. Raises OSError; BlockingIOError if there is none."""
    # `socket.socket.accept` would also return the address, which is not needed here.
    return socket(fileno=listener._accept()[0])  # type: ignore[attr-defined]


def is_served(path: str) -> bool:
    """Whether a server is listening on a UNIX socket."""
    visitor = socket(AF_UNIX, SOCK_STREAM)
    visitor.setblocking(False)
    try:
        visitor.connect(path)
    except BlockingIOError:  # a server is listening, but its backlog is full
        return True
    except OSError:
        return False
    finally:
        visitor.close()
    return True


def peer_path(descriptor: int) -> str:
    """The path to which a UNIX socket is connected; empty if there is none."""
    connection = _socket.socket(fileno=descriptor)
    try:
        return str(connection.getpeername())
    except OSError:
        return ""
    finally:
        connection.detach()


def peer_credentials(connection: socket) -> tuple[int, int]:
    """User id and process id of the peer of a connected UNIX socket. The process id is 0 if it is unknown."""
    if _PEER_CREDENTIALS:
        # struct ucred {pid_t pid; uid_t uid; gid_t gid}: only the process id is signed.
        pid, uid, _ = struct.unpack("iII", connection.getsockopt(SOL_SOCKET, _PEER_CREDENTIALS, 12))
        return uid, pid
    # macOS and the BSDs: struct xucred {u_int version; uid_t uid; ...}, level SOL_LOCAL = 0, LOCAL_PEERCRED = 1.
    _, uid = struct.unpack("=II", connection.getsockopt(0, 1, 76)[:8])
    return uid, 0


def send_descriptors(connection: socket, data: bytes | memoryview, descriptors: Sequence[int]) -> int:
    """Send data, and descriptors along with its first byte. Return how many bytes were sent."""
    rights = struct.pack(f"{len(descriptors)}i", *descriptors)
    return connection.sendmsg([data], [(SOL_SOCKET, SCM_RIGHTS, rights)], _NO_SIGNAL)


def receive_descriptors(connection: socket, size: int, count: int) -> tuple[bytes, list[int]]:
    """Receive at most ``size`` bytes, and at most ``count`` descriptors that were sent with them."""
    data, messages, _, _ = connection.recvmsg(size, CMSG_LEN(count * _INT))
    received: list[int] = []
    for level, kind, rights in messages:
        if (level, kind) == (SOL_SOCKET, SCM_RIGHTS):
            received += struct.unpack(f"{len(rights) // _INT}i", rights[: len(rights) // _INT * _INT])
    return data, received
