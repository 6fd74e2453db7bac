"""The event log of resources (RFC 44). Drains are stored in the KVS for a restart; clients can follow all events."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import Event, decode_eventlog, encode_event, make_event
from pytest_flux.protocol.hostlist import encode_hostlist
from pytest_flux.protocol.idset import decode_idset

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.kvs import Kvs

EVENTLOG = "resource.eventlog"
_BATCH = 100


def _converted(events: list[Event], hosts: Sequence[str]) -> list[Event]:
    """Convert events of the form before ``changes.RESOURCE_EVENTS``. Return the same list if it has no such events.

    In the old form, each start logged `resource-init` with all drained ranks, and drains did not contain host names
    (flux-core's resource/upgrade.c). Ranks that the instance no longer has are dropped.
    """
    last = max((index for index, event in enumerate(events) if event["name"] == "resource-init"), default=None)
    if last is None:
        return events
    drained = (events[last].get("context") or {}).get("drain") or {}
    converted = []
    try:
        for ranks, entry in drained.items():
            told = {"idset": ranks, **({"reason": entry["reason"]} if entry.get("reason") else {})}
            converted.append(make_event("drain", told, timestamp=float(entry["timestamp"])))
        converted.sort(key=lambda event: event["timestamp"])
        converted += [
            event for event in events[last + 1 :] if event["name"] in ("drain", "undrain", "resource-define")
        ]
        return [
            event for event in converted if event["name"] == "resource-define" or _name_hosts(event["context"], hosts)
        ]
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"malformed resource-init event ({error!r})") from None


def _name_hosts(context: dict[str, Any], hosts: Sequence[str]) -> bool:
    """Add the host names of an event's ranks. Return False if the instance has no such ranks."""
    ranks = list(decode_idset(context["idset"]))
    if "nodelist" not in context:
        if any(rank >= len(hosts) for rank in ranks):
            return False
        context["nodelist"] = encode_hostlist(hosts[rank] for rank in ranks)
    return True


class Journal:
    """The event log. ``time`` returns the time for new events."""

    def __init__(self, kvs: Kvs, time: Callable[[], float]) -> None:
        self._kvs = kvs
        self._time = time
        self._limit = 100000
        self._events: deque[tuple[Event, dict[str, Any] | None]] = deque()
        self._followers: list[Request] = []

    def recall(self, hosts: Sequence[str], note: Callable[[str], None], *, upgrades: bool = True) -> list[Event]:
        """Read the events of an earlier run. ``hosts`` are the present hosts of the ranks, for events without hosts.

        With ``upgrades``, a log in an old form is rewritten, and ``note`` is called with a text. Raises ProtocolError
        if the log is malformed.
        """
        try:
            text = self._kvs.lookup(EVENTLOG).decode("utf-8", "surrogateescape")
        except FluxError:
            return []
        stored = decode_eventlog(text)
        events = _converted(stored, hosts)
        if upgrades and events is not stored:
            # Write the converted log now. The conversion has added the present hosts of the ranks. At the next start,
            # the ranks may be on other hosts, and the conversion would add the wrong ones.
            self._kvs.put(EVENTLOG, "".join(map(encode_event, events)))
            note(f"{EVENTLOG}: reduced from {len(stored)} to {len(events)} entries")
        # Skip the resources of the earlier run, because this run has its own.
        self._events.extend((event, None) for event in events if event["name"] != "resource-define")
        self._bound()
        return events

    def set_limit(self, limit: int) -> None:
        """Keep at most ``limit`` events in memory for clients (``resource.journal-max``)."""
        self._limit = max(limit, 1)
        self._bound()

    def _bound(self) -> None:
        """If there are too many events, replace the oldest ones by one event "truncate".

        The new event has the time of the last event that it replaces.
        """
        if len(self._events) <= self._limit:
            return
        timestamp = 0.0
        while len(self._events) >= self._limit:
            timestamp = self._events.popleft()[0]["timestamp"]
        self._events.appendleft((make_event("truncate", {}, timestamp=timestamp), None))

    def truncate(self, events: list[Event], since: float) -> None:
        """Delete events older than ``since`` from the KVS. ``events`` are all events that are in the KVS now."""
        kept = [event for event in events if event["timestamp"] >= since]
        if len(kept) < len(events):
            self._kvs.put(EVENTLOG, "".join(map(encode_event, kept)))

    def post(
        self,
        name: str,
        context: dict[str, Any],
        *,
        commit: bool = True,
        timestamp: float | None = None,
        resources: dict[str, Any] | None = None,
    ) -> None:
        """Add an event. For ``resource-define``, ``resources`` is the R as JSON; clients get it with the event."""
        event = make_event(name, context, timestamp=self._time() if timestamp is None else timestamp)
        self._events.append((event, resources))
        self._bound()
        if commit:
            self._kvs.append(EVENTLOG, encode_event(event))
        for follower in self._followers:
            self._send(follower, [event], resources)

    def follow(self, request: Request) -> None:
        """Send all past events, then an empty list, then each new event."""
        batch: list[Event] = []
        for event, resources in self._events:
            if resources is None:
                batch.append(event)
                if len(batch) < _BATCH:
                    continue
            if batch:
                self._send(request, batch, None)
                batch = []
            if resources is not None:
                self._send(request, [event], resources)
        if batch:
            self._send(request, batch, None)
        self._send(request, [], None)
        self._followers.append(request)

    def forget(self, request: Request) -> None:
        """Remove a client that no longer follows the log."""
        if request in self._followers:
            self._followers.remove(request)

    @staticmethod
    def _send(request: Request, events: list[Event], resources: dict[str, Any] | None) -> None:
        answer: dict[str, Any] = {"events": events}
        if resources is not None:
            answer["R"] = resources
        request.respond(answer)
