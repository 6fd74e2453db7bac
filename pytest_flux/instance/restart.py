"""The steps before an instance saves its state, and after it has started from saved state."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.client.own_requests import own_requests
from pytest_flux.launcher.broker_options import all_attributes
from pytest_flux.launcher.scheduler import HOLD_REASON
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun

# Seconds for which a start waits until the queues are released. They stay held if needed nodes do not come up.
_RELEASE_TIMEOUT = 10.0
_INTERVAL = 0.01


def prepare_saving(run: BrokerRun, actions: Iterable[Callable[[], None]]) -> None:
    """Call ``actions`` if the run saves its state for the user. A kept directory shows the instance as it was."""
    assert run.preparation is not None
    attributes = all_attributes(run.preparation.spec)
    statedir = attributes.get("statedir")
    is_ours = run.directory is not None and (statedir or "").startswith(f"{run.directory}/")
    if (statedir is None or is_ours) and "content.dump" not in attributes:
        return
    # The instance may be exiting already.
    with waiting.real_time, own_requests(), suppress(OSError):
        for action in actions:
            action()
    run.disconnect()


def settle(run: BrokerRun, *, keeps_faults: bool) -> None:
    """Make a restarted instance ready for the test. ``keeps_faults`` says that its own faults continue."""
    from pytest_flux.instance.fault_injection.kinds.queues import read_queues
    from pytest_flux.instance.fault_injection.saved_effects import undo_earlier_faults

    assert run.preparation is not None
    # Some personalities have no job manager.
    with waiting.real_time, own_requests(), suppress(OSError):
        if not keeps_faults:
            undo_earlier_faults(run.client)
        if run.engine() == "embedded" or run.preparation.spec.start_mode != "all":
            return
        deadline = time.monotonic() + _RELEASE_TIMEOUT
        while time.monotonic() < deadline:
            if all(status.get("stop_reason") != HOLD_REASON for _, status in read_queues(run.client)):
                return
            time.sleep(_INTERVAL)
