"""Report that ``jobs`` or ``wait_all()`` is empty while a wide fixture has a failed or unfinished job.

These lists have only the test's own jobs, so a loop that checks each job passes once the fixture's scope is widened.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux.findings import Finding
from pytest_flux.plugin.features.wide_fixtures import notices
from pytest_flux.plugin.features.wide_fixtures.work import Work, by_fixture
from pytest_flux.plugin.instances import run

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

_REMEDY = "to check its jobs, let the fixture return the instance's `jobs` or `wait_all()`"


def pytest_flux_no_jobs_listed(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """Look at the fixtures of a reused instance whose list the test has found empty."""
    if pool := run.pool_if_any(config):
        for pooled in list(pool.held):
            if pooled.scope != "function" and pooled.instance.lifecycle is lifecycle:
                _report(config, pooled)


def _report(config: pytest.Config, pooled: PooledInstance) -> None:
    for request, by_instance in by_fixture(config).copy().items():
        work = by_instance.get(pooled)
        if work is not None and work.generation == len(pooled.replaced_after) and _has_unsuccessful(pooled, work):
            fact = f"the list of jobs was empty, but {notices.describe(request)} has a failed or unfinished job"
            notices.report_once(request, Finding("fixture-jobs-omitted", fact, _REMEDY))


def _has_unsuccessful(pooled: PooledInstance, work: Work) -> bool:
    for jobid in sorted(work.jobs - work.completed):
        # The job may have been purged.
        with suppress(OSError):
            if pooled.instance.job(jobid).status != "COMPLETED":
                return True
        # Tests poll the list, so do not ask again.
        work.completed.add(jobid)
    return False
