"""Faults of all queues.

A fault only closes queues that are open, and only opens those that still show its reason. So a queue that the test
has stopped or disabled, before the fault or during it, stays that way.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar

from pytest_flux.instance.fault_injection.base import REASON, Lasting
from pytest_flux.instance.fault_injection.target import Instance

if TYPE_CHECKING:
    from typing import Self

    from pytest_flux.client import Flux

_NO_SCHEDULER = "Scheduler is offline"
"""Without a scheduler, Flux shows every queue as stopped for this reason, which hides the queue's own state."""


@dataclass(frozen=True, kw_only=True, repr=False)
class OfQueues(Lasting):
    """A fault that turns off one ``switch`` of each queue. ``reason_key`` is the key of the reason in its status."""

    switch: ClassVar[str]
    reason_key: ClassVar[str]
    # After aim(): the queues that a fault of another fixture or process has closed, and will open. The
    # overlapping faults of one plan share this list, because only the last of them opens queues.
    _taken: ClassVar[list[dict[str, Any]]] = []

    def validate(self, flux: Instance) -> None:
        """Raise FluxError if the instance has no job manager."""
        read_queues(flux.client)

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Note the queues that this fault must not open."""
        if flux.lifecycle.can_be_restored:
            return self
        aimed = replace(self)
        closed = [which for which, status in read_queues(flux.client) if status.get(self.reason_key) == REASON]
        object.__setattr__(aimed, "_taken", others[0]._taken if others else closed)
        return aimed

    def begin(self, flux: Instance) -> None:
        """Close the queues that are open."""
        for which, status in read_queues(flux.client):
            # A virtual queue that is "blocked" is started, although its parent is not.
            is_hidden = self.switch == "start" and ("blocked" in status or status.get("stop_reason") == _NO_SCHEDULER)
            if status[self.switch] or is_hidden:
                if which in self._taken:
                    # The other fault has ended meanwhile, so it will not open the queue again.
                    self._taken.remove(which)
                request = {**which, self.switch: False, "reason": REASON}
                if self.switch == "start":
                    # Undoing a saved stop before a shutdown would start jobs, so do not have it saved.
                    request["nocheckpoint"] = True
                set_switch(flux.client, self.switch, request)

    def has_survived(self, flux: Instance) -> bool:
        """Whether one of the queues is still closed."""
        return any(not status[self.switch] for _, status in read_queues(flux.client))

    def end(self, flux: Instance, others: Sequence[Self]) -> None:
        """Open the queues that a fault has closed."""
        if others:
            return
        for which, status in read_queues(flux.client):
            if status.get(self.reason_key) in (REASON, _NO_SCHEDULER) and which not in self._taken:
                set_switch(flux.client, self.switch, {**which, self.switch: True})


def set_switch(client: Flux, switch: str, request: dict[str, Any]) -> None:
    """Start or stop, or enable or disable, one queue."""
    client.rpc(f"job-manager.queue-{switch}", {**request, "all": False}, nodeid=0).get()


def read_queues(client: Flux) -> list[tuple[dict[str, Any], dict[str, Any]]]:
    """For each queue, the part of a request that names it, and its status."""
    names = client.rpc("job-manager.queue-list", {}, nodeid=0).get().get("queues")
    selectors: list[dict[str, Any]] = [{"name": name} for name in names] if names else [{}]
    return [(which, client.rpc("job-manager.queue-status", which, nodeid=0).get()) for which in selectors]


@dataclass(frozen=True, kw_only=True, repr=False)
class refuse(OfQueues):  # noqa: N801
    """The instance accepts no new jobs: submissions fail."""

    needs_jobs = False
    switch = "enable"
    reason_key = "disable_reason"


@dataclass(frozen=True, kw_only=True, repr=False)
class stop_queue(OfQueues):  # noqa: N801
    """All queues are stopped: submitted jobs wait."""

    switch = "start"
    reason_key = "stop_reason"
