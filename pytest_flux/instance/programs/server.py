"""The socket through which stand-in processes reach the test."""

from __future__ import annotations

import marshal
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, accept, socket
from pytest_flux.system.unpatched import _thread, os

_BACKLOG = 4096


class Server:
    """Calls ``answer`` for each request, in a new thread, because a test's function may launch another stand-in.

    The threads come from ``_thread``: ``clock.follow()`` would count those of ``threading`` as part of the tested
    code, and keep the clock from moving while they wait.
    """

    def __init__(self, path: str, answer: Callable[..., Any]) -> None:
        self._path = path
        self._answer = answer
        self._is_closing = False
        self._listener = socket(AF_UNIX, SOCK_STREAM)
        try:
            self._listener.bind(path)
            self._listener.listen(_BACKLOG)
        except BaseException:
            self._listener.close()
            raise
        self._accepting = _thread.allocate_lock()
        self._accepting.acquire()
        _thread.start_new_thread(self._accept, ())

    def _accept(self) -> None:
        try:
            with closing(self._listener), suppress(OSError):
                while True:
                    connection = accept(self._listener)
                    if self._is_closing:
                        connection.close()
                        return
                    _thread.start_new_thread(self._serve, (connection,))
        finally:
            self._accepting.release()

    def _serve(self, connection: socket) -> None:
        # A stand-in can be killed at any moment, even halfway through its request.
        with closing(connection), suppress(OSError, EOFError):
            request = marshal.loads(b"".join(iter(lambda: connection.recv(1 << 16), b"")))
            connection.sendall(marshal.dumps(self._answer(*request)))

    def close(self) -> None:
        """Stop accepting requests, and remove the socket."""
        self._is_closing = True
        # Closing a socket does not wake a thread that waits in accept(), but a connection does.
        with closing(socket(AF_UNIX, SOCK_STREAM)) as visitor, suppress(OSError):
            visitor.connect(self._path)
            self._accepting.acquire()
            os.unlink(self._path)
