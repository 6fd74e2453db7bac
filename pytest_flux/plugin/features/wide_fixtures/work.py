"""Record what each wide fixture has done to each instance during its setup.

A fixture can reach an instance without depending on its fixture, as ``setUpClass`` does through ``FLUX_URI``. So we
look at the instances before and after each setup.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.instances import run
from pytest_flux.plugin.instances.sharing.baseline import Baseline
from pytest_flux.plugin.instances.sharing.late_fixtures import is_late
from pytest_flux.plugin.session import current
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.plan import Plan
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.instances.sharing.state import State

_TIMEOUT = 10.0


@dataclass
class Work:
    """What a fixture has done to an instance, which had been replaced ``generation`` times by then."""

    generation: int
    earlier_state: State | None = None
    earlier_jobs: set[int] = field(default_factory=set)
    earlier_faults: int = 0
    has_changes: bool = False
    plan: Plan | None = None
    """The plan of faults, if the fixture has left a condition or an unfinished fault in it."""
    jobs: set[int] = field(default_factory=set)
    completed: set[int] = field(default_factory=set)


_WORK = pytest.StashKey[dict[pytest.FixtureRequest, dict["PooledInstance", Work]]]()


def by_fixture(config: pytest.Config) -> dict[pytest.FixtureRequest, dict[PooledInstance, Work]]:
    """The work of the fixtures whose teardown has not finished."""
    return config.stash.setdefault(_WORK, {})


@pytest.hookimpl(trylast=True)
def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Look at the instances, which the pool has just restored."""
    caller = current.current_request(request.config)
    if caller is not None and caller.scope != "function":
        # The setup of this fixture may start a new history of jobs.
        pytest_flux_wide_fixture_ran(caller)
    is_restored = not is_late(request.config)
    for pooled in _watched(request.config):
        work = _work_of(request, pooled)
        work.earlier_state, work.earlier_jobs = _state_of(pooled, is_at_baseline=is_restored), _jobs_of(pooled)
        work.earlier_faults = _count_faults(pooled)


@pytest.hookimpl(tryfirst=True)
def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """Take the fixture's jobs from the history, before the pool starts a new one."""
    for pooled in _watched(request.config):
        work = _work_of(request, pooled)
        work.jobs |= _jobs_of(pooled) - work.earlier_jobs
        if _count_faults(pooled) > work.earlier_faults:
            work.plan = pooled.instance.lifecycle.injected.plan


@pytest.hookimpl(trylast=True)
def pytest_flux_after_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Look for other changes, which the pool has just added to the baselines, unless the fixture is late."""
    is_adopted = not is_late(request.config)
    for pooled in _watched(request.config):
        work = _work_of(request, pooled)
        if work.earlier_state is not None and (state := _state_of(pooled, is_at_baseline=is_adopted)):
            work.has_changes = state.has_changed_since(work.earlier_state)


def pytest_flux_jobs_of_fixtures(config: pytest.Config, lifecycle: Lifecycle) -> set[int]:
    """The jobs that tests may still check, because their fixtures have not been torn down."""
    jobs: set[int] = set()
    for by_instance in list(by_fixture(config).values()):
        for pooled, work in by_instance.items():
            if pooled.instance.lifecycle is lifecycle and work.generation == len(pooled.replaced_after):
                jobs |= work.jobs
    return jobs


def _work_of(request: pytest.FixtureRequest, pooled: PooledInstance) -> Work:
    by_instance, generation = by_fixture(request.config).setdefault(request, {}), len(pooled.replaced_after)
    if pooled not in by_instance or by_instance[pooled].generation != generation:
        by_instance[pooled] = Work(generation)
    return by_instance[pooled]


def pytest_fixture_post_finalizer(request: pytest.FixtureRequest) -> None:
    """Forget a fixture that has been torn down."""
    by_fixture(request.config).pop(request, None)


def _watched(config: pytest.Config) -> list[PooledInstance]:
    pool = run.pool_if_any(config)
    return [] if pool is None else [pooled for pooled in pool.held if _is_watched(pooled)]


def _is_watched(pooled: PooledInstance) -> bool:
    """Whether an instance of a wide fixture is running, and is either reused or the one in the environment."""
    instance, is_wide = pooled.instance, pooled.request is not None and pooled.request.scope != "function"
    if not (is_wide and pooled.is_usable and instance.is_running) or pooled.is_finished or instance.is_suspended:
        return False
    return (pooled.scope != "function" and not pooled.keeps_state) or instance.uri == os.environ.get("FLUX_URI")


def _jobs_of(pooled: PooledInstance) -> set[int]:
    history = pooled.instance.lifecycle.history
    # The instance may have no job services, or be broken in any way.
    with suppress(Exception), history.answering_within(_TIMEOUT):
        return set(history.ids())
    return set()


def _count_faults(pooled: PooledInstance) -> int:
    plan = pooled.instance.lifecycle.injected.plan
    return 0 if plan is None else plan.unfinished


def _state_of(pooled: PooledInstance, *, is_at_baseline: bool) -> State | None:
    if pooled.baseline is not None and is_at_baseline:
        return pooled.baseline.state
    lifecycle = pooled.instance.lifecycle
    with suppress(Exception):
        # This waits for every broker. With restore=False, an earlier test may have left one hanging in any way.
        if lifecycle.can_be_restored and not (pooled.keeps_state or lifecycle.run.ends.suspended):
            if pooled.baseline is not None:
                return pooled.baseline.ask()
            return Baseline(pooled.instance).state
    return None
