"""Let the programs beside an instance from ``pytest_flux.start()`` in a test survive its crash, until the teardown.

Such an instance may outlive its test, for example in a cache. So it has a mark of its own, whose programs end in the
first teardown that finds the instance stopped.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pytest_flux.instance.leftover_programs import Mark
from pytest_flux.instance.standalone import StandaloneLifecycle
from pytest_flux.plugin.session import current
from pytest_flux.plugin.settings import options

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_MARKS = pytest.StashKey[dict[StandaloneLifecycle, Mark]]()


@pytest.hookimpl(tryfirst=True)
def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Give the instance its mark before the test enters it."""
    lifecycle, marks = instance.lifecycle, config.stash.setdefault(_MARKS, {})
    if not isinstance(lifecycle, StandaloneLifecycle) or lifecycle.pid is None:
        return
    if lifecycle not in marks and current.current_item(config) is not None and current.is_before_verdict(config):
        mark = marks[lifecycle] = Mark("the test", keeps_programs=options.value_of(config, "keep_programs"))
        lifecycle.started_by = lambda: mark
    if lifecycle in marks:
        marks[lifecycle].owner.add_instance(lifecycle.rundir, lifecycle.pid)


def pytest_flux_after_teardown(item: pytest.Item) -> None:
    """End the programs of the instances that have stopped."""
    marks = item.config.stash.get(_MARKS, {})
    for lifecycle in [lifecycle for lifecycle in list(marks) if lifecycle.pid is None]:
        lifecycle.started_by = None
        marks.pop(lifecycle).end_processes()
