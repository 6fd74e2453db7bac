"""A handle for a Flux instance, real or embedded, and the instance's time."""

from __future__ import annotations

import errno
from binascii import b2a_base64
from collections import deque

from pytest_flux.client.connection import Connection, encode_payload
from pytest_flux.client.hints import Hinting
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import FLAG_PRIVATE, Message
from pytest_flux.system.unpatched import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Payload
    from pytest_flux.client.jobs import Jobs
    from pytest_flux.client.timeouts import Timeout

_ATTRIBUTE_IMMUTABLE = 1


_OTHER_NAMES = {
    "jobs.run(), or submit() of an instance": "submit run execute",
    "getattr()": "attr_get get_attr attrs",
    "event_recv()": "recv receive events_recv",
    "Kvs(client), or 'kvs' of an instance": "kvs get put",
}


class Flux(Hinting, Connection):
    """A connection to one broker. Do not use it in several threads at the same time.

    ``uri`` is ``local://PATH`` or ``ssh://HOST/PATH``; the default is ``FLUX_URI``. Any number of requests may be
    unanswered at a time, and answers come in any order. Raises OSError, whose text has the URI, if the broker cannot
    be reached or refuses us (PermissionError), and ValueError for a malformed URI.

    ``timeout`` is the default timeout for responses (TimeoutError), but not for events and requests; None waits
    forever. Every timeout may be seconds, a duration such as ``"90s"``, or a timedelta.

    As in flux-core, ``FLUX_HANDLE_USERID`` and ``FLUX_HANDLE_ROLEMASK`` replace our credentials in messages. Brokers
    accept them from the instance's owner, so that tests can act as guests.
    """

    _others = _OTHER_NAMES

    def __init__(self, uri: str | None = None, *, timeout: Timeout | None = None) -> None:
        super().__init__(uri, timeout=timeout)
        self._attributes: dict[str, str] = {}

    def getattr(self, name: str) -> str:
        """Return a broker attribute. Raises FluxError (ENOENT) if it does not exist or has no value."""
        value = self._attributes.get(name)
        if value is None:
            answer = self.rpc("attr.get", {"name": name}).get()
            value = str(answer["value"])
            if answer["flags"] & _ATTRIBUTE_IMMUTABLE:
                self._attributes[name] = value
        return value

    def setattr(self, name: str, value: str, *, force: bool = False) -> None:
        """Set a broker attribute. Raises FluxError for one that cannot be set at run time."""
        payload: dict[str, Any] = {"name": name, "value": value}
        if force:
            payload["force"] = True
        self.rpc("attr.set", payload).get()

    def lsattr(self) -> list[str]:
        """Return the sorted names of all attributes."""
        return sorted(self.rpc("attr.list").get()["names"])

    @property
    def jobs(self) -> Jobs:
        """The jobs of the instance."""
        from pytest_flux.client.jobs import Jobs

        return Jobs(self)

    @property
    def rank(self) -> int:
        """The rank of the broker that we are connected to."""
        return int(self.getattr("rank"))

    @property
    def size(self) -> int:
        """The number of brokers in the instance."""
        return int(self.getattr("size"))

    def subscribe(self, topic: str) -> None:
        """Subscribe to the events whose topic begins with ``topic``; the empty string means all events."""
        self.rpc("event.subscribe", {"topic": topic}).get()

    def unsubscribe(self, topic: str) -> None:
        """Undo one ``subscribe``. Raises FluxError ENOENT if there was none."""
        self.rpc("event.unsubscribe", {"topic": topic}).get()

    def publish(self, topic: str, payload: Payload = None, *, private: bool = False) -> int:
        """Publish an event, and return its sequence number once rank 0 has assigned it.

        Only the instance's owner receives ``private`` events.
        """
        request: dict[str, Any] = {"topic": topic, "flags": FLAG_PRIVATE if private else 0}
        data = encode_payload(payload)
        if data is not None:
            request["payload"] = b2a_base64(data, newline=False).decode()
        from pytest_flux.client.releases import ask

        return int(ask(self, "event.publish", request, nodeid=0)["seq"])

    def send_event(self, topic: str, payload: Payload = None, *, private: bool = False) -> None:
        """Publish an event, and return as soon as it is sent to our broker."""
        self._core.publish(topic, encode_payload(payload), private=private)
        self.flush()

    def event_recv(self, timeout: Timeout | None = None) -> Message:
        """Wait for the next event that we are subscribed to. Raises TimeoutError."""
        self.wait_for(lambda: bool(self._core.events), timeout, "no event")
        return self._core.events.popleft()

    def service_add(self, name: str) -> None:
        """Register the service ``name``: our broker then sends requests for ``name.*`` to us.

        Raises FluxError EEXIST if a service of that name exists.
        """
        self.rpc("service.add", {"service": name}).get()

    def service_remove(self, name: str) -> None:
        """Unregister the service."""
        self.rpc("service.remove", {"service": name}).get()

    def request_recv(self, timeout: Timeout | None = None) -> Message:
        """Wait for the next request to one of our services. Raises TimeoutError."""
        self.wait_for(lambda: bool(self._core.requests), timeout, "no request")
        return self._core.requests.popleft()

    def respond(self, request: Message, payload: Payload = None) -> None:
        """Respond to a request to a registered service."""
        self._core.respond(request, encode_payload(payload))
        self.flush()

    def respond_error(self, request: Message, errnum: int, text: str | None = None) -> None:
        """Answer a request with an error; ENODATA ends a stream (RFC 6)."""
        self._core.respond(request, text.encode() + b"\0" if text else None, errnum)
        self.flush()

    @property
    def events(self) -> deque[Message]:
        """The events that have been received but not yet read."""
        return self._core.events


# An instance uses the system's time, unless it was started with ``--clock``.


def own_time(flux: Connection, timeout: float | None = None) -> float | None:
    """The time of an instance's own clock; None if it has none. Raises OSError if the instance is not responding."""
    try:
        flux.rpc("attr.get", {"name": "clock.mode"}).get(timeout)
        return float(flux.rpc("clock.now", nodeid=0).get(timeout)["now"])
    except FluxError as error:
        if error.errnum not in (errno.ENOENT, errno.ENOSYS):
            raise
        return None


def instance_time(flux: Connection) -> float:
    """Seconds since the epoch, as in the event logs of the instance. Raises OSError if it does not answer."""
    now = own_time(flux)
    return time.time() if now is None else now


def present_time() -> float:
    """The time of the instance in ``FLUX_URI``, or the system's time if there is none."""
    try:
        with Flux() as flux:
            return instance_time(flux)
    except (OSError, ValueError):
        return time.time()
