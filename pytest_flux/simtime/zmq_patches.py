"""Let the waits of pyzmq use the time of an instance (see ``follower.py``).

pyzmq waits in C. So a thread that waits for a message would seem to run, and its timeouts would be in real time. Our
replacements first ask for messages without waiting. If there are none, they wait for the descriptors of the sockets.
Such a descriptor becomes readable when the state of its socket may have changed.
"""

from __future__ import annotations

import math
import select
import sys
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pytest_flux.simtime.follower import FollowedThread

Current = Callable[[], "FollowedThread | None"]
"""Returns the current thread, if it is followed."""


def zmq_places(current: Current, before_send: Callable[[], None]) -> Iterator[tuple[Any, str, object]]:
    """Yield the attributes of pyzmq to replace: owner, name and new value. Yield nothing if pyzmq is not loaded."""
    zmq, polling = sys.modules.get("zmq"), sys.modules.get("zmq.sugar.poll")
    if zmq is None or polling is None:
        return
    yield polling, "zmq_poll", _make_poll(zmq, polling.zmq_poll, current)
    receive, send = zmq.Socket.recv, zmq.Socket.send

    def wait(socket: Any, limit: int, event: int) -> int:  # noqa: ANN401
        """Wait for a socket. Return the flags to add: after the time limit, pyzmq must not wait for it again."""
        return 0 if socket.poll(socket.getsockopt(limit), event) else int(zmq.NOBLOCK)

    def receive_followed(self: Any, flags: int = 0, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        if current() is not None and not flags & zmq.NOBLOCK:
            flags |= wait(self, zmq.RCVTIMEO, zmq.POLLIN)
        return receive(self, flags, *arguments, **keywords)

    def send_followed(self: Any, data: Any, flags: int = 0, *arguments: Any, **keywords: Any) -> Any:  # noqa: ANN401
        if current() is not None:
            before_send()
            if not flags & zmq.NOBLOCK:
                flags |= wait(self, zmq.SNDTIMEO, zmq.POLLOUT)
        return send(self, data, flags, *arguments, **keywords)

    yield zmq.Socket, "recv", receive_followed
    yield zmq.Socket, "send", send_followed


def _make_poll(zmq: Any, original: Callable[..., Any], current: Current) -> Callable[..., Any]:  # noqa: ANN401
    def poll_followed(sockets: list[tuple[Any, int]], timeout: int = -1) -> Any:  # noqa: ANN401
        thread = current()
        if thread is None or timeout == 0:
            return original(sockets, timeout)
        follower = thread.follower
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
            wait = None if deadline == math.inf else (deadline - follower.now) / 1000
            follower.wait_for_input(thread, poll, wait, descriptors, is_real=False)
        return original(sockets, timeout)

    return poll_followed
