"""The one place that knows which instances a test uses: those of the pool, and those of ``pytest_flux.start()``."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

import pytest

from pytest_flux import findings
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.instances.sharing.roles import Role
    from pytest_flux.plugin.verdict.phase import Phase

_STARTED = pytest.StashKey["list[FluxInstance]"]()
_STARTERS = pytest.StashKey["WeakKeyDictionary[FluxInstance, set[str | None]]"]()
"""For each instance outside the pool, the fixtures and the node ids of the tests that have started it."""


@pytest.hookimpl(tryfirst=True)
def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Record who has started an instance. If a test restarts that of a fixture, it still belongs to the fixture."""
    starters = config.stash.setdefault(_STARTERS, WeakKeyDictionary()).setdefault(instance, set())
    if not instance.lifecycle.is_of_fixture:
        if (request := current.current_request(config)) is not None:
            starters.add(request.fixturename)
        elif (item := current.current_item(config)) is not None:
            starters.add(item.nodeid)
    # Replace the list, because other threads may be reading it.
    config.stash[_STARTED] = list(dict.fromkeys([*running(config), instance]))


def running(config: pytest.Config) -> list[FluxInstance]:
    """The running instances of all tests and fixtures, without those whose stop has begun."""
    return [instance for instance in config.stash.get(_STARTED, ()) if instance.lifecycle.run.is_in_service]


def instances_of(item: pytest.Item, *, with_stopped: bool = False) -> dict[FluxInstance, str]:
    """The running instances that a test uses, with their names. ``with_stopped`` adds the pool's stopped ones."""
    found = {}
    users = (item.nodeid, *pytest_private.requested_fixtures(item))
    for instance in running(item.config):
        if not item.config.stash[_STARTERS][instance].isdisjoint(users):
            found[instance] = "instance"
    return found | {
        pooled.instance: pooled.name for pooled in held_by(item) if with_stopped or pooled.instance.is_running
    }


def held_by(item: pytest.Item, *, with_enclosing: bool = True) -> list[PooledInstance]:
    """The pool's entries for a test's instances: those of fixtures, and that of ``--flux-environ=session``.

    Markers, dumps and reports apply only to these.
    """
    pool = run.pool_if_any(item.config)
    if pool is None:
        return []
    return list(pool.used_by(item) if with_enclosing else pool.of_fixtures(item))


def role_of(pooled: PooledInstance, item: pytest.Item) -> Role:
    """Whether one of these entries gets the test's FLUX_URI and the faults of its marker."""
    return run.pool_of(item.config).roles.of(pooled, item)


def held_for_report(phase: Phase) -> list[PooledInstance]:
    """The entries that a report is about: those in use, and those that the teardown has released."""
    pool = run.pool_if_any(phase.item.config)
    return [] if pool is None else list(dict.fromkeys([*held_by(phase.item), *pool.stopper.released]))


def announce_stop(config: pytest.Config, lifecycle: Lifecycle, *, is_kill: bool) -> None:
    """Tell checks and reports about an instance that will be gone when the outcome of the test is decided."""
    state = state_of(config)
    instance = next((each for each in running(config) if each.lifecycle is lifecycle), None)
    # In a setup, pytest also tears down the fixtures of earlier tests, whose instances do not concern this one.
    is_of_test = state.is_called or state.is_teardown or bool(state.requests)
    if instance is None or state.item is None or state.is_hidden or not is_of_test:
        return
    try:
        if is_kill:
            config.hook.pytest_flux_before_kill(item=state.item, instance=instance)
        else:
            config.hook.pytest_flux_before_orderly_stop(config=config, instance=instance, error=sys.exc_info()[1])
    except Exception as error:  # noqa: BLE001 - the user's stop() must not fail because of a report
        fact = f"pytest-flux could not examine an instance before its stop: {error!r}"
        findings.report(findings.Finding("internal-error", fact))
