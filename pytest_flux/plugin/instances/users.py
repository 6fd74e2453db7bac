"""Which running instances a test uses. They include those of ``pytest_flux.start()``, which are not in the pool."""

from __future__ import annotations

import pytest

from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import current, pytest_private

_STARTERS = pytest.StashKey[dict[FluxInstance, pytest.Item | str | None]]()
"""For each instance, the test or the name of the fixture that has started it; None if it is the pool's."""


@pytest.hookimpl(tryfirst=True)
def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Record who has started an instance."""
    request = current.current_request(config)
    starter = current.current_item(config) if request is None else request.fixturename
    # Replace the table, because other threads may be reading it.
    config.stash[_STARTERS] = {**running(config), instance: None if instance.lifecycle.is_of_fixture else starter}


def running(config: pytest.Config) -> dict[FluxInstance, pytest.Item | str | None]:
    """All running instances, with their starters."""
    return {instance: starter for instance, starter in config.stash.get(_STARTERS, {}).items() if instance.is_running}


def instances_of(item: pytest.Item) -> dict[FluxInstance, str]:
    """The running instances that a test uses, with their names."""
    users = (item, *pytest_private.requested_fixtures(item))
    found = {instance: "instance" for instance, starter in running(item.config).items() if starter in users}
    return found | {held.instance: held.name for held in run.used_by(item) if held.instance.is_running}
