"""Keep the effects of faults out of the saved state, where they would hit instances that have planned no fault.

Flux saves drained nodes, closed queues and held jobs. So these faults are undone before the last stop of an instance.
After a kill, or a stop from which the test might have restarted the instance, the next instance undoes them instead.

That instance undrains the nodes and opens the queues if a fixture or ``start()`` starts it, but not under
``flux-start``. A held job stays held. Real brokers do not save the effect of ``stop_queue``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client import nodes
from pytest_flux.instance.fault_injection.base import REASON
from pytest_flux.instance.fault_injection.kinds.jobs import hold
from pytest_flux.instance.fault_injection.kinds.nodes import drain
from pytest_flux.instance.fault_injection.kinds.queues import read_queues, refuse, set_switch, stop_queue
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import encode_idset

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.fault_injection.base import Fault
    from pytest_flux.instance.fault_injection.target import Instance


def undo_before_stop(flux: Instance, lasting: Sequence[Fault]) -> None:
    """End the faults whose effects would be saved, without letting the jobs that they hold back start."""
    saved: list[Fault] = [fault for fault in lasting if isinstance(fault, (drain, hold, refuse))]
    if not saved:
        return
    # The shutdown would cancel a job that starts now. It stops the queues in the same way.
    for which, status in read_queues(flux.client):
        if status["start"]:
            set_switch(flux.client, "start", {**which, "start": False, "nocheckpoint": True})
    for fault in saved:
        fault.end(flux, [])


def save_for_restart(flux: Instance, lasting: Sequence[Fault]) -> None:
    """Have :class:`stop_queue` saved like the other kinds, so that it outlives a restart of the same instance."""
    # flux-core's shutdown erases the reason, so a restart could not tell that a fault had stopped the queue.
    if flux.lifecycle.engine() != "embedded" or not any(isinstance(fault, stop_queue) for fault in lasting):
        return
    for which, status in read_queues(flux.client):
        if status.get("stop_reason") == REASON:
            set_switch(flux.client, "start", {**which, "start": False, "reason": REASON})


def undo_earlier_faults(client: Flux) -> None:
    """Undrain the nodes and open the queues that the faults of an earlier instance have left in the saved state."""
    # Some personalities lack these services.
    with suppress(FluxError):
        ranks = [rank for rank, drained in nodes.read_status(client).drains.items() if drained.reason == REASON]
        if ranks:
            client.rpc("resource.undrain", {"targets": encode_idset(ranks)}, nodeid=0).get()
        for which, status in read_queues(client):
            for kind in (refuse, stop_queue):
                if status.get(kind.reason_key) == REASON:
                    set_switch(client, kind.switch, {**which, kind.switch: True})
