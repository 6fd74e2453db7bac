"""End a test's use of each of its instances, whether that is private, reused, attached or from ``start()``.

A restoration, a stop and a fixture's teardown each happen to only some instances, and often during another test. So
whatever they have not done by the end of a test is done here:

* After the call, conditions are checked, and the finished jobs and rejections are noted as this test's.
* After the teardown, the test's faults end, and the errors of stand-ins are raised.

The faults of an instance from ``start()``, or with ``restore=False``, last until its stop. Those that a wide fixture
adds to an attached or shared instance last until the fixture's teardown.
"""

from __future__ import annotations

import inspect
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.instances import judged_jobs, run, used_instances
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.tracebacks import is_plain

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.owners import Owners
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.programs.program import Program
    from pytest_flux.plugin.verdict.phase import Phase

__tracebackhide__ = is_plain


@dataclass
class _Uses:
    """What one run of a test has used. Its teardown removes instances from the list in ``used_instances.py``."""

    instances: dict[FluxInstance, bool] = field(default_factory=dict)
    """For each instance, whether the next test continues with its jobs and faults."""
    failed_stand_ins: list[Program] = field(default_factory=list)
    """The stand-ins that had an error when their instance was killed."""
    has_raised: bool = False
    has_failed: bool = False


_USES = pytest.StashKey[_Uses]()
_BROKEN: pytest.StashKey[Owners] = pytest.StashKey()


def _uses_of(item: pytest.Item) -> _Uses:
    return item.stash.setdefault(_USES, _Uses())


# -- wide fixtures


def _owners(config: pytest.Config) -> Iterator[tuple[Lifecycle, Owners]]:
    """The owners of faults in the instances that are not restored. A restoration ends the faults of all owners."""
    pool = run.pool_if_any(config)
    # stop() only disconnects from an attached instance, so its faults are still in effect.
    of_pool = [] if pool is None else [pooled.instance for pooled in pool.everything()]
    for lifecycle in {instance.lifecycle for instance in (*used_instances.running(config), *of_pool)}:
        if lifecycle.injected.owners is not None and (_keeps_faults(lifecycle) or not lifecycle.can_be_restored):
            yield lifecycle, lifecycle.injected.owners


def _keeps_faults(lifecycle: Lifecycle) -> bool:
    return not (lifecycle.is_of_fixture and lifecycle.settings.restore)


def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """The faults from now on are the fixture's."""
    for _, owners in _owners(request.config):
        owners.begin_setup(request)
    request.addfinalizer(partial(_end_fixture, request))


def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """The faults from now on are the caller's again."""
    for _, owners in _owners(request.config):
        owners.end_setup(request)


def _end_fixture(request: pytest.FixtureRequest) -> None:
    item = current.current_item(request.config)
    # The teardown may have added faults too, after a test that has nothing to end.
    is_unused = current.is_teardown(request.config) and item is not None and _USES not in item.stash
    for lifecycle, owners in _owners(request.config):
        if not _keeps_faults(lifecycle) and (owners.release(request) or is_unused):
            lifecycle.end_faults(of_fixtures=False)


# -- the call


def pytest_flux_after_call(item: pytest.Item) -> None:
    """After the test function has passed, raise the error of a fault or condition, unless the test has caught it."""
    for instance in used_instances.instances_of(item, with_stopped=True):
        faults, owners = instance.lifecycle.injected.faults, instance.lifecycle.injected.owners
        if faults is not None and owners is not None:
            # A decorator may have caught the error too. unwrap() shows each wrapper to ``stop``.
            wrappers: list[object] = []
            test = inspect.unwrap(getattr(item, "function", object), stop=wrappers.append)
            codes = tuple(each.__code__ for each in (*wrappers, test) if hasattr(each, "__code__"))
            try:
                faults.check(caught_in=codes)
            except BaseException:
                if not instance.lifecycle.is_of_fixture:
                    item.stash[_BROKEN] = owners
                raise


def pytest_flux_before_call(item: pytest.Item) -> None:
    """A broken condition is not called again, but the retry of a test must not pass for that reason."""
    if _BROKEN in item.stash:
        item.stash[_BROKEN].check_again()


def pytest_flux_before_kill(item: pytest.Item, instance: FluxInstance) -> None:
    """Unlike ``stop()``, ``kill()`` raises no error of a stand-in or condition, so keep these for the verdict."""
    injected = instance.lifecycle.injected
    _uses_of(item).failed_stand_ins += [program for program in injected.programs if program._errors]
    if injected.owners is not None and current.is_before_verdict(item.config):
        injected.owners.check_before_kill()


def pytest_flux_before_orderly_stop(instance: FluxInstance, error: BaseException | None) -> None:
    """The faults of ``start()`` are reported at its stop, before the skip of a test reaches pytest."""
    lifecycle = instance.lifecycle
    if (
        isinstance(error, pytest.skip.Exception)
        and not lifecycle.is_of_fixture
        and lifecycle.injected.owners is not None
    ):
        lifecycle.injected.owners.excuse()


@pytest.hookimpl(tryfirst=True)
def pytest_flux_add_facts(phase: Phase) -> None:
    """Note the test's instances when its own code has finished. This precedes the search for findings."""
    item = phase.item
    is_last = phase.is_test_call or (phase.when == "setup" and phase.error is not None)
    if not is_last or not (instances := used_instances.instances_of(item, with_stopped=True)):
        return
    renewed = [pooled.instance for pooled in used_instances.held_by(item) if not pooled.keeps_state]
    uses = _uses_of(item)
    uses.instances = {instance: instance not in renewed for instance in instances}
    uses.has_raised = phase.is_test_call and phase.error is not None
    uses.has_failed = phase.failed
    for instance, continues in uses.instances.items():
        if (
            isinstance(phase.error, pytest.skip.Exception)
            and (owners := instance.lifecycle.injected.owners) is not None
        ):
            owners.excuse()
        if continues and phase.is_test_call:
            judged_jobs.note(item, instance)


def pytest_flux_add_evidence(phase: Phase) -> None:
    """Mark the instances of a failed test for ``--flux-keep=failed``."""
    if phase.failed:
        for pooled in used_instances.held_for_report(phase):
            pooled.failed = True


# -- the teardown


@pytest.hookimpl(wrapper=True)
def pytest_flux_after_teardown(item: pytest.Item, failed: bool) -> Generator[None, object, object]:
    """Let the pool restore its instances first, because that must cancel the jobs which a fault has held back."""
    try:
        result = yield
    finally:
        errors = _end_uses(item) if _USES in item.stash else []
    if errors and not failed:
        raise errors[0]
    return result


def _end_uses(item: pytest.Item) -> list[BaseException]:
    """End the test's faults, and return the errors of the stand-ins that it has called."""
    uses = item.stash[_USES]
    del item.stash[_USES]
    stand_ins = uses.failed_stand_ins
    for instance, continues in uses.instances.items():
        injected = instance.lifecycle.injected
        stand_ins += injected.programs
        if not continues:
            instance.lifecycle.end_faults(of_fixtures=False)
        if injected.owners is not None:
            if uses.has_raised:
                injected.owners.report_pending_error(has_failed=uses.has_failed)
            if continues:
                injected.owners.pass_on()
    return [error for program in stand_ins for error in program._take_errors()]


def pytest_flux_after_protocol(item: pytest.Item) -> None:
    """pytest will not run the test again."""
    judged_jobs.apply(item)
