"""`connector-local`: decide who may connect. ``core/local.py`` connects clients."""

from __future__ import annotations

from typing import Any

from pytest_flux.embedded.broker.core.service import Answer, Request, Service, method
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR

_REFUSE_ONE, _DEMOTE_ONE = 1, 4
"""Debug flags, as in flux-core's local.c."""


class ConnectorService(Service):
    """Decides about the roles of clients. The debug flags are for tests."""

    name = "connector-local"

    def configure(self, config: dict[str, Any]) -> None:
        """Apply the table ``access`` of a new configuration."""
        access = config.get("access") or {}
        for key in ("allow-guest-user", "allow-root-owner"):
            self.log(LOG_DEBUG, f"{key}={str(access.get(key) is True).lower()}")

    @method("stats-get")
    def stats_get(self, request: Request) -> Answer:
        """Return the usual statistics, but only to the instance owner."""
        return super().stats_get(request)

    def refuses(self, uid: int) -> bool:
        """Whether a debug flag says to refuse this connection. The flag applies to one connection."""
        refused = self.take_debug_flag(_REFUSE_ONE)
        if refused:
            self.log(LOG_ERR, f"connect by uid={uid} denied by debug flag")
        return refused

    def demotes(self) -> bool:
        """Whether a debug flag says to treat the owner as a guest. The flag applies to one connection."""
        return self.take_debug_flag(_DEMOTE_ONE)
