"""Instances leased from a registry: shared with other processes, or kept alive by one test run for the next."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.instance.attached import AttachedLifecycle

if TYPE_CHECKING:
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.registry import Lease


class SharedLifecycle(AttachedLifecycle):
    """An instance that other processes use at the same time.

    ``take`` leases an instance that has the given settings. ``lease`` is our lease of this instance.
    """

    def __init__(self, settings: Settings, take: Callable[[Settings], Lease]) -> None:
        self._take = take
        self.lease = take(settings)
        super().__init__(self.lease.record.uri, settings, log=self.lease.record.log, is_ours=True)

    @property
    def has_ended(self) -> bool:
        """Whether somebody has ended the instance. Then all its users need another one."""
        return self.lease.record.process() is None

    def renew(self) -> None:
        """Lease a new instance, or one that others have started meanwhile."""
        super().renew()
        self.lease = self._take(self.settings)
        self.move_to(self.lease.record.uri, self.lease.record.log)

    def _end(self) -> str | None:
        kept = super()._end()
        self.lease.close()
        return kept


class KeptLifecycle(SharedLifecycle):
    """An instance that an earlier run has left. No other process uses it now."""

    @property
    def _may_be_starting(self) -> bool:
        return self.is_new

    @property
    def can_be_restored(self) -> bool:
        """Always True: the plugin can restore this instance like one that it has started itself."""
        return True

    @property
    def is_new(self) -> bool:
        """Whether the instance was started for this run, so that no earlier run has used it."""
        return self.lease.is_new

    @property
    def baseline(self) -> str:
        """The file with the instance's state as it was when the instance was new."""
        return f"{self.lease.record.path}.baseline"

    def discard(self) -> None:
        """End the instance, and then our lease, which keeps other runs from taking the instance meanwhile."""
        self.lease.record.stop()
        self.kill()
