"""The connection between inventory and scheduler, which updates the scheduler's pool when resources change."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.jobs.alloc import Alloc
    from pytest_flux.embedded.broker.resource.inventory import Inventory


class Supply:
    """Creates a pool for ``alloc``, and updates it when the inventory changes."""

    def __init__(self, inventory: Inventory, alloc: Alloc, log: BrokerLog) -> None:
        self._inventory = inventory
        self._alloc = alloc
        self._log = log
        self._defined = inventory.resources
        self._pool = self._new_pool()
        inventory.is_muted = False
        inventory.on_change.append(self._update_pool)
        inventory.allocated = self.allocated

    def allocated(self) -> ResourceSet:
        """Return the resources that jobs hold."""
        return self._pool.allocated()

    def end(self) -> None:
        """Remove the pool, because the scheduler or the resources are unloaded. Waiting jobs continue to wait."""
        self._inventory.on_change.remove(self._update_pool)
        self._inventory.allocated = ResourceSet
        self._alloc.go_offline()

    def _new_pool(self) -> ResourcePool:
        self._defined = self._inventory.resources
        pool = ResourcePool(self._inventory.usable())
        pool.mark_down(self._inventory.down())
        self._alloc.go_online(pool)
        return pool

    def _update_pool(self) -> None:
        if self._inventory.is_muted:
            return
        usable = self._inventory.usable()
        # A pool cannot grow. If a lost rank has returned, create a new pool.
        if self._inventory.resources is not self._defined or len(usable) > len(self._pool.resources):
            self._pool = self._new_pool()
            return
        pool, down = self._pool, self._inventory.down()
        pool.shrink([rank for rank in pool.resources if rank not in usable])
        pool.mark_down(down)
        pool.mark_up([rank for rank in pool.resources if rank not in down])
        now = self._inventory.resources.expiration
        if pool.resources.expiration != now:
            pool.resources.expiration = now
            self._log.write(LOG_INFO, f"resource expiration updated to {now:.2f}", "sched-simple")
        self._alloc.plan()
