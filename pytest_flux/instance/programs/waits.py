"""Let a virtual clock move while a stand-in's function waits for the instance.

The clock moves only when every process of a job waits for it. It sees the stand-in process, but not the thread of the
test that runs the function. So whenever that thread blocks on a connection to a broker, the process tells the clock
that it waits, until the connection is readable. The process watches the connection itself: if it relied on the
thread, the clock could jump again between the broker's response and the moment at which the thread wakes up.
"""

from __future__ import annotations

import marshal
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from threading import get_native_id

from pytest_flux.client import waiting
from pytest_flux.environment import clock_socket
from pytest_flux.environment.stand_ins import stand_in
from pytest_flux.instance.programs.server import Request
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, send_descriptors, socket
from pytest_flux.system.unpatched import select


@contextmanager
def sharing_waits(request: Request, clock: str) -> Iterator[None]:
    """In this block, this thread holds the clock, except while it waits on it. ``clock`` is a path, or empty."""
    if not clock:
        yield
        return
    with closing(socket(AF_UNIX, SOCK_STREAM)) as connection:
        connection.connect_ex(clock)
        acting_for.wait = partial(_wait_as_process, request, clock)
        acting_for.sleep = partial(_sleep_as_process, request, clock)
        acting_for.hold = partial(_set_hold, connection, request.pid)
        try:
            acting_for.hold(True)
            yield
        finally:
            acting_for.wait = acting_for.sleep = acting_for.hold = None


def _set_hold(connection: socket, pid: int, is_firm: bool) -> None:
    # The instance may have ended.
    with suppress(OSError):
        connection.sendall(b'{"calling": %d, "thread": %d, "reads": %d}\n' % (pid, get_native_id(), not is_firm))


def _wait_as_process(
    request: Request, clock: str, poll: select.poll, timeout: float | None, descriptors: Collection[int], **_: bool
) -> list[tuple[int, int]]:
    if waiting.real_time.depth:
        return poll.poll(timeout)
    details = marshal.dumps(
        (clock, clock_socket.alarm_request(float("inf"), request.pid, request.env, or_real=False))
    )
    # The process may have been killed.
    with suppress(OSError):
        send_descriptors(request.connection, stand_in.WAIT, list(descriptors))
        request.connection.sendall(len(details).to_bytes(2, "big") + details)
    try:
        return poll.poll(timeout)
    finally:
        with suppress(OSError):
            request.connection.sendall(stand_in.RESUME)


def _sleep_as_process(request: Request, clock: str, seconds: float) -> None:
    with closing(socket(AF_UNIX, SOCK_STREAM)) as connection, suppress(OSError):
        connection.connect(clock)
        connection.sendall(clock_socket.alarm_request(seconds, request.pid, request.env, or_real=False))
        connection.recv(4096)
