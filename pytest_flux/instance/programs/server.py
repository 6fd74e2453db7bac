"""The socket through which stand-in processes reach the test."""

from __future__ import annotations

import errno
from collections.abc import Callable, Collection
from contextlib import closing, suppress
from typing import Any, NamedTuple

from pytest_flux.environment.stand_ins import stand_in
from pytest_flux.environment.user_debugger import exempt_thread
from pytest_flux.findings import Finding
from pytest_flux.findings.shortage import shortage_of
from pytest_flux.instance.errors import InstanceError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.sockets import (
    AF_UNIX,
    SOCK_STREAM,
    accept,
    bind,
    receive_descriptors,
    send_descriptors,
    socket,
    socketpair,
)
from pytest_flux.system.unpatched import _thread, os, select

_BACKLOG = 4096


class Request(NamedTuple):
    """The question of a stand-in process. The receiver must close ``stdin``, a copy of the process's descriptor."""

    argv: list[str]
    cwd: str
    env: dict[str, str]
    pid: int
    stdin: int | None
    connection: socket
    sandbox: str
    """The directory of the sandbox in which the process runs; empty if there is none."""

    def send(self, kind: bytes, value: Any, descriptors: Collection[int] = ()) -> None:  # noqa: ANN401
        """Send a message to the process."""
        if descriptors:
            send_descriptors(self.connection, kind, list(descriptors))
            self.connection.sendall(stand_in.encode(value))
        else:
            self.connection.sendall(kind + stand_in.encode(value))


class Server:
    """Calls ``answer`` for each request, in a new thread, because a test's function may launch another stand-in.

    The threads come from ``_thread``: ``clock.follow()`` would count those of ``threading`` as part of the tested
    code, and keep the clock from moving while they wait.
    """

    def __init__(
        self, path: str, answer: Callable[[Request], tuple[Any, ...]], report: Callable[[Finding], None]
    ) -> None:
        self._report = report
        self._path = os.path.realpath(path)
        self._answer = answer
        self._listener = socket(AF_UNIX, SOCK_STREAM)
        try:
            bind(self._listener, path, "TMPDIR")
            self._listener.listen(_BACKLOG)
        except BaseException:
            self._listener.close()
            raise
        self._accepting = _thread.allocate_lock()
        self._accepting.acquire()
        # Closing a socket does not wake a thread that waits for it, so the thread also watches this pair.
        self._control, other_end = socketpair()
        starting = _thread.allocate_lock()
        starting.acquire()
        _thread.start_new_thread(self._accept_connections, (other_end, starting.release))
        # The test's next line may have a breakpoint.
        starting.acquire()

    def _accept_connections(self, control: socket, started: Callable[[], None]) -> None:
        # The user may launch a stand-in from the debugger's console.
        exempt_thread(is_exempt=True)
        started()
        poll = select.poll()
        for each in (control, self._listener):
            poll.register(each, select.POLLIN)
        try:
            while control.fileno() not in dict(poll.poll()):
                connection = accept(self._listener)
                try:
                    _thread.start_new_thread(self._answer_connection, (connection,))
                except RuntimeError:
                    self._note_errno(errno.EAGAIN)
                    connection.close()
        except OSError as error:
            self._note_errno(error.errno)
        finally:
            self._listener.close()
            control.close()
            exempt_thread(is_exempt=False)
            self._accepting.release()

    def _answer_connection(self, connection: socket) -> None:
        # A stand-in can be killed at any moment, even halfway through its request, and so can its instance.
        with closing(connection), suppress(EOFError, InstanceError):
            try:
                request = _receive_request(connection)
                request.send(stand_in.ANSWER, self._answer(request))
            except FluxError:
                # The errno is a broker's, which reports its own limits.
                pass
            except OSError as error:
                self._note_errno(error.errno)

    def _note_errno(self, errnum: int | None) -> None:
        if finding := shortage_of(errnum, "the test's process, which answers stand-ins,"):
            self._report(finding)

    def close(self) -> None:
        """Stop accepting requests, and remove the socket."""
        with closing(self._control):
            with suppress(OSError):
                self._control.sendall(b"\0")
            self._accepting.acquire()
        with suppress(FileNotFoundError):
            os.unlink(self._path)


def _receive_request(connection: socket) -> Request:
    _, descriptors = receive_descriptors(connection, 1, 1)
    try:
        argv, cwd, environ, pid, sandbox = stand_in.decode(connection.recv)
    except BaseException:
        for descriptor in descriptors:
            os.close(descriptor)
        raise
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    env = {os.fsdecode(name): os.fsdecode(value) for name, value in environ.items()}
    return Request(argv, cwd, env, pid, next(iter(descriptors), None), connection, sandbox)
