"""The outdated view that other ranks have of the KVS just after a commit.

In flux-core, each rank caches the root of the KVS and learns the new one from an event that rank 0 publishes after
the commit. A lookup can overtake that event. But the overlay keeps messages in order, so a rank is up to date once it
has received anything that rank 0 sent later. Embedded brokers forward all lookups to rank 0, which in pedantic mode
answers them from the previous root.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.races.reports import report_lost
from pytest_flux.embedded.broker.races.steps import KVS
from pytest_flux.protocol.message import CONTROL, ROLE_OWNER, encode_json

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.races.windows import PedanticWindows
    from pytest_flux.protocol.message import Message

_BACKGROUND = ("heartbeat.", "clock-follow.", "kvs.")
"""Messages that do not bring a rank up to date: those that nobody synchronizes with, and the race itself."""


class StaleKvs:
    """Keeps the root from before the latest commit while the window KVS is open."""

    def __init__(self, router: Router, windows: PedanticWindows) -> None:
        self._router = router
        self._windows = windows
        self._namespace = self._root = self._committer = ""

    def observe(self, message: Message, payload: dict[str, Any]) -> None:
        """Handle a client's request to the service `kvs`. This may change its payload."""
        origin = self._origin(message)
        if message.topic == "kvs.commit":
            self._before_commit(origin, payload.get("namespace"))
        elif origin in ("", self._committer):
            return
        elif message.topic != "kvs.lookup":
            # For example kvs.wait-version, with which correct code waits for the commit.
            self._windows.close(KVS)
        elif payload.get("namespace") == self._namespace and message.rolemask & ROLE_OWNER:
            self._windows.look((KVS,))
            if self._windows.get(KVS) is not None:
                report_lost(KVS, message)
                root = {"ver": 1, "type": "dirref", "data": [self._root]}
                message.payload = encode_json({"rootdir": root, **payload})

    def sent(self, direction: str, _rank: int, message: Message) -> None:
        """Trace the overlay: a message to a child would arrive after the new root."""
        if direction == "tx" and message.type != CONTROL and not (message.topic or "").startswith(_BACKGROUND):
            self._windows.close(KVS)

    def _origin(self, message: Message) -> str:
        """The uuid of the broker at which a request was made; empty for rank 0."""
        routes = message.routes or []
        is_remote = len(routes) > 1 and self._router.routes.get(routes[-1]) in self._router.peers.values()
        return routes[1] if is_remote else ""

    def _before_commit(self, origin: str, namespace: object) -> None:
        self._windows.close(KVS)
        if not self._router.peers or not isinstance(namespace, str):
            return

        def answered(message: Message) -> None:
            if not message.errnum:
                self._namespace, self._root, self._committer = namespace, message.json()["rootref"], origin
                self._windows.open(KVS)

        # The KVS is in this process and answers synchronously, before it sees the commit.
        self._router.rpc("kvs.getroot", {"namespace": namespace}, answered)
