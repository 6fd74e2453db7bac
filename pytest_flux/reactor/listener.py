"""Listen on a UNIX socket. This module is small, so that a socket can listen before the server is imported."""

from __future__ import annotations

import errno
import stat

from pytest_flux.environment import scratch
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, bind, is_served, socket
from pytest_flux.system.unpatched import os, time

_BACKLOG = 128

BROKER_EXIT = 3.0
"""Seconds that a stopping broker gets to make way. This exceeds the time that its successor waits for a statedir."""


def listen(path: str, setting: str = "TMPDIR or the attribute rundir") -> socket:
    """Make a socket that listens at ``path``. Replace an existing socket if nobody listens there.

    Raises OSError, which names the path: EADDRINUSE if somebody listens there, EEXIST if the file is no socket.
    ``setting`` is the one that has chosen the directory.
    """
    listener = socket(AF_UNIX, SOCK_STREAM)
    try:
        _make_way(path)
        scratch.record(os.path.dirname(path), path)
        bind(listener, path, setting)
        # As in flux-core, peer credentials decide who may connect, not the mode of the file.
        os.chmod(path, 0o777)
        listener.listen(_BACKLOG)
    except OSError as error:
        listener.close()
        if error.errno is None:
            # Python checks the length itself, and gives no error number.
            text = f"a path of {len(os.fsencode(path))} bytes is too long for a UNIX socket; use a shorter directory"
            raise OSError(errno.ENAMETOOLONG, text, path) from None
        raise OSError(error.errno, error.strerror, path) from None
    listener.setblocking(False)
    return listener


def stays_served(path: str, timeout: float) -> bool:
    """Whether a server listens at ``path``, and does not exit within ``timeout`` seconds."""
    deadline, interval = time.monotonic() + timeout, 0.1
    while is_served(path):
        if (remaining := deadline - time.monotonic()) <= 0:
            return True
        time.sleep(min(interval, remaining))
        # Connect rarely: the server is not ours, and may log each attempt.
        interval *= 2
    return False


def _make_way(path: str) -> None:
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(status.st_mode):
        raise OSError(errno.EEXIST, os.strerror(errno.EEXIST))
    if is_served(path):
        raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    os.unlink(path)
