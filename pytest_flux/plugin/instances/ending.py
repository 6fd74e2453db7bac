"""End a test's use of each of its instances, whether that is private, reused, attached or from ``start()``.

A restoration, a stop and a fixture's teardown each happen to only some instances, and often during another test. So
whatever they have not done by the end of a test is done here:

* After the call, conditions are checked, and the finished jobs and rejections are noted as this test's.
* After the teardown, the test's faults end, and the errors of stand-ins are raised.

The faults of an instance from ``start()``, or with ``restore=False``, last until its stop.
"""

from __future__ import annotations

import inspect
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import pytest

from pytest_flux.feature_support import waiting
from pytest_flux.instance.all_jobs import active_states
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.job_history import History, Judged
from pytest_flux.plugin.instances import users
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.verdict import filters
from pytest_flux.protocol.job_state import CLEANUP, INACTIVE

if TYPE_CHECKING:
    from collections.abc import Generator

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.programs.program import Program
    from pytest_flux.plugin.verdict.phase import Phase

__tracebackhide__ = is_plain
_TIMEOUT = 10.0


@dataclass
class _Uses:
    """What one run of a test has used. Its teardown removes instances from the list in ``users.py``."""

    instances: dict[FluxInstance, bool] = field(default_factory=dict)
    """For each instance, whether the next test continues with its jobs and faults."""
    failed_stand_ins: list[Program] = field(default_factory=list)
    """The stand-ins that had an error when their instance was killed."""
    has_raised: bool = False


_USES = pytest.StashKey[_Uses]()
_JUDGED = pytest.StashKey[dict[History, Judged]]()


def _uses_of(item: pytest.Item) -> _Uses:
    return item.stash.setdefault(_USES, _Uses())


# -- the call


def pytest_flux_after_call(item: pytest.Item) -> None:
    """After the test function has passed, raise the error of a fault or condition, unless the test has caught it."""
    for instance in users.instances_of(item, with_stopped=True):
        if (faults := instance.lifecycle.use.faults) is not None:
            # A decorator may have caught the error too. unwrap() shows each wrapper to ``stop``.
            wrappers: list[object] = []
            test = inspect.unwrap(getattr(item, "function", object), stop=wrappers.append)
            faults.check(caught_in=tuple(each.__code__ for each in (*wrappers, test) if hasattr(each, "__code__")))


def pytest_flux_before_kill(item: pytest.Item, instance: FluxInstance) -> None:
    """Unlike ``stop()``, ``kill()`` checks nothing."""
    use = instance.lifecycle.use
    _uses_of(item).failed_stand_ins += [program for program in use.programs if program._errors]
    if use.faults is not None and current.is_before_verdict(item.config):
        use.faults._report_unchecked("the instance was killed")


def pytest_flux_before_orderly_stop(instance: FluxInstance, error: BaseException | None) -> None:
    """The faults of ``start()`` are reported at its stop, before the skip of a test reaches pytest."""
    lifecycle = instance.lifecycle
    if isinstance(error, pytest.skip.Exception) and not lifecycle.is_of_fixture and lifecycle.use.plan is not None:
        lifecycle.use.plan.excuse()


def pytest_flux_after_wide_fixture(request: pytest.FixtureRequest) -> None:
    """If faults outlive a test, those of a wide fixture are not excused when that test skips itself."""
    for instance in users.running(request.config):
        lifecycle = instance.lifecycle
        if lifecycle.use.plan is not None and not (lifecycle.is_of_fixture and instance.settings.restore):
            lifecycle.use.plan.hand_on()


@pytest.hookimpl(tryfirst=True)
def pytest_flux_add_facts(phase: Phase) -> None:
    """Note the test's instances when its own code has finished. This precedes the search for findings."""
    item = phase.item
    is_last = phase.is_test_call or (phase.when == "setup" and phase.error is not None)
    if not is_last or not (instances := users.instances_of(item, with_stopped=True)):
        return
    renewed = [held.instance for held in users.held_by(item) if not held.keeps_state]
    uses = _uses_of(item)
    uses.instances = {instance: instance not in renewed for instance in instances}
    uses.has_raised = phase.is_test_call and phase.error is not None
    for instance, continues in uses.instances.items():
        if isinstance(phase.error, pytest.skip.Exception) and (plan := instance.lifecycle.use.plan) is not None:
            plan.excuse()
        if continues and phase.is_test_call:
            _note_judged(item, instance)


def _note_judged(item: pytest.Item, instance: FluxInstance) -> None:
    """A job that finishes after this moment counts for the next test, so that no failure is lost between two."""
    lifecycle = instance.lifecycle
    history = lifecycle.history
    errors = filters.errors_of_any_test(item.session)
    is_needed = filters.has_a_cause(errors) or "stand-in-bypassed" in errors or lifecycle.use.programs
    if not is_needed or not lifecycle.is_running or lifecycle.is_suspended:
        return
    judged, restarts = item.stash.setdefault(_JUDGED, {}), lifecycle.run.leader_restarts
    if lifecycle.pid is not None and not lifecycle.is_leader_alive():
        judged[history] = Judged(leader_restarts=restarts, has_exited=True)
        return
    # `flux run` returns while its job is in CLEANUP, but filters see a failure only afterwards.
    finished = INACTIVE if "job-failed" in filters.errors_of(item) else CLEANUP
    # After an error, the next test examines these jobs as well, or says that it cannot.
    with waiting.real_time, suppress(OSError, InstanceError), history.answering_within(_TIMEOUT):
        jobs = instance.jobs
        states = active_states(history.connect(), jobs)
        ids = frozenset(job.id for job in jobs if states.get(job.id, INACTIVE) >= finished)
        judged[history] = Judged(ids, len(history.rejections() or ()), restarts)


def pytest_flux_add_evidence(phase: Phase) -> None:
    """Mark the instances of a failed test for ``--flux-keep=failed``."""
    if phase.failed:
        for held in users.held_for_report(phase):
            held.failed = True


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
        use = instance.lifecycle.use
        stand_ins += use.programs
        if not continues:
            instance.lifecycle.end_faults()
        elif use.faults is not None:
            use.faults._plan.hand_on()
            if uses.has_raised:
                use.faults._report_pending_error()
    return [error for program in stand_ins for error in program._take_errors()]


def pytest_flux_after_protocol(item: pytest.Item) -> None:
    """Only now leave the test's jobs out of later searches. A retry of the same test must still see them."""
    judged = item.stash.get(_JUDGED, {})
    while judged:
        history, history_judged = judged.popitem()
        history.judged = history_judged
