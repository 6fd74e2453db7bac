"""Let the waits of pyzmq use the time of an instance (see ``follower.py``).

pyzmq waits in C. A thread that waits for a message would keep time from jumping, and its timeouts would be real. Our
replacements first try without waiting, and then wait for the descriptors of the sockets. Such a descriptor becomes
readable when the state of its socket may have changed.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from pytest_flux.client.waiting import real_time
from pytest_flux.clock import thresholds
from pytest_flux.clock.following.current import before_request, current
from pytest_flux.system.process_table import is_runnable
from pytest_flux.system.unpatched import os, select, time

if TYPE_CHECKING:
    from pytest_flux.clock.patching.replacements import Place, Places


def _let_libzmq_finish() -> None:
    """Wait until libzmq's threads have made their connections and delivered their messages.

    They do not follow the clock, so it would jump over their work. In other processes the instance sees them run.
    """
    followed = current()
    if followed is None or not followed[0].is_test:
        return
    pid, end = os.getpid(), time.monotonic() + thresholds.ZMQ_DELIVERY
    # A thread of libzmq has no name until it first runs, so take all threads that Python has not started.
    known = {thread.native_id for thread in threading.enumerate()}
    with real_time:
        # Look twice, because a thread may wake one that we have just looked at, and then rest.
        while any(is_runnable(pid, known) for _ in range(2)) and time.monotonic() < end:
            time.sleep(0.0001)


def _zmq_places(zmq: Any) -> Iterator[Place]:  # noqa: ANN401
    polling: Any = sys.modules.get("zmq.sugar.poll")
    yield polling, "zmq_poll", _make_poll(zmq, polling.zmq_poll)
    bind, receive, send = zmq.Socket.bind, zmq.Socket.recv, zmq.Socket.send

    def attempt(socket: Any, call: Callable[[int], Any], flags: int, option: int, event: int) -> Any:  # noqa: ANN401
        """Do a blocking call. Trying before we wait lets immediate errors, such as EFSM, come through."""
        followed = current()
        if followed is None or flags & zmq.NOBLOCK:
            return call(flags)
        timeout, (follower, thread) = socket.getsockopt(option), followed
        deadline = follower.after(None if timeout < 0 else timeout / 1000)
        while not follower.is_over:
            try:
                return call(flags | zmq.NOBLOCK)
            except zmq.Again:
                if follower.now >= deadline:
                    raise
            if socket.poll(None if timeout < 0 else math.ceil((deadline - follower.now) / 1000), event):
                try:
                    return call(flags | zmq.NOBLOCK)
                except zmq.Again:
                    # A ROUTER is writable as long as any of its peers is, so wait a little for the right one.
                    follower.sleep(thread, 0.001)
        return call(flags)

    def receive_followed(self: Any, flags: int = 0, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        return attempt(self, lambda new: receive(self, new, *arguments, **keywords), flags, zmq.RCVTIMEO, zmq.POLLIN)

    def send_followed(self: Any, data: Any, flags: int = 0, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        if current() is not None:
            before_request("")
        result = attempt(
            self, lambda new: send(self, data, new, *arguments, **keywords), flags, zmq.SNDTIMEO, zmq.POLLOUT
        )
        if not flags & zmq.SNDMORE:
            _let_libzmq_finish()
        return result

    def bind_followed(self: Any, addr: Any) -> Any:  # noqa: ANN401
        result = bind(self, addr)
        # A peer may have tried this address too early. Its next attempt is on a real timer, which we cannot see.
        is_known = not str(addr).startswith("inproc:") and not str(addr).endswith(("*", ":0"))
        if is_known and current() is not None:
            with real_time:
                time.sleep(thresholds.ZMQ_RECONNECTION)
            _let_libzmq_finish()
        return result

    yield zmq.Socket, "bind", bind_followed
    yield zmq.Socket, "recv", receive_followed
    yield zmq.Socket, "send", send_followed


ZMQ_PLACES: Places = {"zmq": _zmq_places}


def _make_poll(zmq: Any, original: Callable[..., Any]) -> Callable[..., Any]:  # noqa: ANN401
    def poll_followed(sockets: list[tuple[Any, int]], timeout: int = -1) -> Any:  # noqa: ANN401
        followed = current()
        if followed is None or timeout == 0:
            return original(sockets, timeout)
        follower, thread = followed
        deadline = follower.after(None if timeout < 0 else timeout / 1000)
        poll, descriptors = select.poll(), []
        for each, events in sockets:
            descriptors.append(each if isinstance(each, int) else each.fileno())
            # For a zmq.Socket, always wait for POLLIN: its descriptor becomes readable whenever the state of the
            # socket changes, also if the socket becomes writable.
            is_written = events & zmq.POLLOUT and not isinstance(each, zmq.Socket)
            poll.register(descriptors[-1], select.POLLIN | (select.POLLOUT if is_written else 0))
        while current() is not None:
            ready = original(sockets, 0)
            if ready or follower.now >= deadline:
                return ready
            _let_libzmq_finish()
            wait = None if deadline == math.inf else (deadline - follower.now) / 1000
            follower.wait_for_input(thread, poll, wait, descriptors, is_real=False)
        return original(sockets, timeout)

    return poll_followed
