"""Fail a test that has looped over an empty result of ``wait_all()``, if a job then fails and nobody reads it.

The tested code has submitted the job too late for ``wait_all()``, so the loop has checked nothing.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.client import waiting
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.instances.member_kinds import RETURNING_JOBS
from pytest_flux.plugin.instances.member_uses import MemberUses
from pytest_flux.plugin.session.current import current_item

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.verdict.phase import Phase

_REMEDY = "first wait for the job with flux_instance.wait_job(1), or wait_job(NAME)"


class _Loop:
    """An empty loop over the jobs of ``instance``."""

    def __init__(self, instance: FluxInstance) -> None:
        self.instance = instance
        self.failure = ""
        self._uses = MemberUses(instance)

    def is_read(self) -> bool:
        """Whether the test has got jobs from the instance since."""
        return not self._uses.members().isdisjoint(RETURNING_JOBS)

    def forget_uses(self) -> None:
        """Called when the list is still empty, so that the test cannot have read a job yet."""
        self._uses = MemberUses(self.instance)

    def look(self) -> None:
        """Ask the instance for a failed job. A canceled one does not count, because a teardown cancels jobs."""
        lifecycle = self.instance.lifecycle
        if self.failure or self.is_read() or not (lifecycle.is_running and lifecycle.may_respond):
            return
        with waiting.real_time, suppress(OSError):
            for job in self.instance._new_jobs:
                if (status := job.status) in ("FAILED", "TIMEOUT"):
                    self.failure = f"job {job} ({job.name}) was submitted later, and has the status {status}"
                    return


_LOOPS = pytest.StashKey["dict[Lifecycle, _Loop]"]()


def _loop_of(item: pytest.Item | None, lifecycle: Lifecycle) -> _Loop | None:
    return None if item is None else item.stash.get(_LOOPS, {}).get(lifecycle)


def pytest_flux_looped_over_no_jobs(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """Start to watch the instance."""
    if (item := current_item(config)) is not None:
        for instance in used_instances.instances_of(item):
            if instance.lifecycle is lifecycle:
                item.stash.setdefault(_LOOPS, {})[lifecycle] = _Loop(instance)


def pytest_flux_no_jobs_listed(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """Another look that finds nothing does not count as reading the jobs."""
    if loop := _loop_of(current_item(config), lifecycle):
        loop.forget_uses()


def pytest_flux_before_orderly_stop(config: pytest.Config, instance: FluxInstance) -> None:
    """Look while the instance still runs."""
    if loop := _loop_of(current_item(config), instance.lifecycle):
        loop.look()


def pytest_flux_before_release(item: pytest.Item, pooled: PooledInstance) -> None:
    """The teardown of another fixture may have waited for the job."""
    if loop := _loop_of(item, pooled.instance.lifecycle):
        loop.look()


def pytest_flux_add_facts(phase: Phase) -> None:
    """Judge the test after its call, and again after its teardown."""
    loops = phase.item.stash.get(_LOOPS, {})
    if not (phase.is_test_call or phase.when == "teardown"):
        return
    for lifecycle, loop in list(loops.items()):
        if phase.is_test_call:
            loop.look()
        if loop.failure or phase.when == "teardown":
            del loops[lifecycle]
        if loop.failure and not loop.is_read():
            fact = f"the test has looped over an empty result of wait_all(), but {loop.failure}"
            findings.report(findings.Finding("jobs-not-awaited", fact, _REMEDY))
