"""Provide resources to an external scheduler module (RFC 28; flux-core's resource/acquire.c).

The scheduler sends one streaming request, ``resource.acquire``. The first answer contains all resources, and the
ranks that are up. Each further answer contains a change.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.idset import encode_idset

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.resource.inventory import Inventory


class Acquisition:
    """What a scheduler knows of the resources that it has acquired: all ranks, and those that are up."""

    def __init__(self, inventory: Inventory, request: Request) -> None:
        """Send the scheduler all resources, and the ranks that are up."""
        self._inventory = inventory
        self.request = request
        usable = inventory.usable()
        self._ranks = set(usable)
        self._up = self._ranks - inventory.down()
        self._expiration = usable.expiration
        request.respond({"resources": usable.encode(), "up": encode_idset(self._up)})
        inventory.is_muted = False
        inventory.on_change.append(self._changed)

    def end(self) -> None:
        """Stop sending changes."""
        self._inventory.on_change.remove(self._changed)

    def _changed(self) -> None:
        inventory = self._inventory
        if inventory.is_muted:
            return
        up = self._ranks - inventory.down()
        gone = self._ranks - set(inventory.usable())
        changes: dict[str, Any] = {"up": up - self._up, "down": self._up - up, "shrink": gone}
        self._up = up
        self._ranks -= gone
        changes = {name: encode_idset(ranks) for name, ranks in changes.items() if ranks}
        if inventory.resources.expiration != self._expiration:
            self._expiration = changes["expiration"] = inventory.resources.expiration
        if changes:
            self.request.respond(changes)
