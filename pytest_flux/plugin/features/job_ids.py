"""Keep the embedded instances of one test from giving out the same job ids.

Real instances differ in their timing, but ours are alike, so an id that is sent to the wrong one would name a job
there too. Each further instance therefore gets its own generator id (RFC 19). That takes a request, because an
instance may have been started in advance, or for an earlier test.

The generator id of an instance from ``pytest_flux.start()`` is free again once that instance stops.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client.own_requests import own_requests
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session.current import current_item
from pytest_flux.protocol.fluid import MAX_GENERATOR

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

_HOLDERS = pytest.StashKey["dict[int, Lifecycle]"]()
"""For each generator id, the instance that has it in this run of a test."""


def pytest_flux_before_setup(item: pytest.Item) -> None:
    """Each run of a test gets the same ids."""
    item.stash[_HOLDERS] = {}


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Separate a new instance from the others. A restarted one gets its generator back."""
    if instance.lifecycle.generator:
        _send(instance.lifecycle)
    if (item := current_item(config)) is not None:
        _separate(item, instance)


def pytest_flux_provided(pooled: PooledInstance) -> None:
    """Instances that have served different tests may now meet in one."""
    if pooled.user is not None and pooled.scope != "function":
        _separate(pooled.user, pooled.instance)


def pytest_flux_after_protocol(item: pytest.Item) -> None:
    """Do not keep the instances alive."""
    item.stash[_HOLDERS] = {}


def _separate(item: pytest.Item, newest: FluxInstance) -> None:
    # A fixture's instance is held until the teardown. Any other frees its ids, so that its run can be repeated.
    earlier = item.stash.get(_HOLDERS, {}).items()
    holders = {number: each for number, each in earlier if each.is_of_fixture or each.is_running}
    item.stash[_HOLDERS] = holders
    lifecycles = [each.lifecycle for each in (*used_instances.instances_of(item), newest) if each.is_running]
    embedded = [lifecycle for lifecycle in lifecycles if lifecycle.engine() == "embedded"]
    # The brokers of another process are not ours to change.
    fixed = [lifecycle for lifecycle in embedded if lifecycle.keeps_job_ids or lifecycle.pid is None]
    if fixed:
        holders[0] = fixed[0]
    for lifecycle in embedded:
        if lifecycle not in fixed and holders.setdefault(lifecycle.generator, lifecycle) is not lifecycle:
            # flux-core reserves the highest id.
            lifecycle.generator = max(holders) % (MAX_GENERATOR - 1) + 1
            holders[lifecycle.generator] = lifecycle
            _send(lifecycle)


def _send(lifecycle: Lifecycle) -> None:
    # Some personalities run no jobs, and the test may have broken the instance.
    if lifecycle.may_respond:
        with suppress(OSError), own_requests():
            lifecycle.client.rpc("job-ingest.generator", {"id": lifecycle.generator}, nodeid=0).get()
