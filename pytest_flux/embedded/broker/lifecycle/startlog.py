"""Record when an instance was started and shut down, in the KVS key that `flux startlog` reads.

In flux-core, the scripts rc1 and rc3 write these records. An embedded instance without such scripts writes them
itself.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog, encode_event, make_event

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.kvs import Kvs

_KEY = "admin.eventlog"
_VERSION = 1


class StartLog:
    """The log of starts. ``started`` is when this run began, in seconds since 1970; ``version`` is flux-core's."""

    def __init__(self, kvs: Kvs, started: float, version: str) -> None:
        self._kvs = kvs
        self._post("start", started, {"version": _VERSION, "core_version": version})

    def end(self, timestamp: float) -> None:
        """Log that this run has ended normally."""
        self._post("finish", timestamp, {"version": _VERSION})

    def _post(self, name: str, timestamp: float, context: dict[str, object]) -> None:
        self._kvs.append(_KEY, encode_event(make_event(name, context, timestamp=timestamp)))

    def has_crashed(self) -> bool:
        """Whether the previous run has ended without logging its end."""
        try:
            events = decode_eventlog(self._kvs.lookup(_KEY).decode("utf-8", "replace"))
        except FluxError, ProtocolError:
            # The key contains something other than an event log.
            return False
        return [event["name"] for event in events[-2:]] == ["start", "start"]
