"""Which running instances a test uses. They include those of ``pytest_flux.start()``, which are not in the pool."""

from __future__ import annotations

from functools import partial

import pytest

from pytest_flux import findings
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of

_STARTERS = pytest.StashKey[dict[FluxInstance, pytest.Item | str | None]]()
"""For each instance, the test or the name of the fixture that has started it; None if it is the pool's."""


@pytest.hookimpl(tryfirst=True)
def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Record who has started an instance."""
    instance.lifecycle.before_orderly_stop = partial(_announce_stop, config, instance)
    request = current.current_request(config)
    starter = current.current_item(config) if request is None else request.fixturename
    # Replace the table, because other threads may be reading it.
    config.stash[_STARTERS] = {**running(config), instance: None if instance.lifecycle.is_of_fixture else starter}


def _announce_stop(config: pytest.Config, instance: FluxInstance) -> None:
    """Let filters and reports look at an instance that will be gone when the outcome of the test is decided."""
    state = state_of(config)
    # In a setup, pytest also tears down the fixtures of earlier tests, whose instances do not concern this one.
    is_of_test = state.is_called or state.is_teardown or bool(state.requests)
    if state.item is None or state.is_hidden or not is_of_test:
        return
    try:
        config.hook.pytest_flux_before_orderly_stop(config=config, instance=instance)
    except Exception as error:  # noqa: BLE001 - the user's stop() must not fail because of a report
        fact = f"pytest-flux could not examine an instance before its stop: {error!r}"
        findings.report(findings.Finding("internal-error", fact))


def running(config: pytest.Config) -> dict[FluxInstance, pytest.Item | str | None]:
    """All running instances, with their starters."""
    return {instance: starter for instance, starter in config.stash.get(_STARTERS, {}).items() if instance.is_running}


def instances_of(item: pytest.Item) -> dict[FluxInstance, str]:
    """The running instances that a test uses, with their names."""
    users = (item, *pytest_private.requested_fixtures(item))
    found = {instance: "instance" for instance, starter in running(item.config).items() if starter in users}
    return found | {held.instance: held.name for held in run.used_by(item) if held.instance.is_running}
