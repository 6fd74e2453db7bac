"""Report that ``jobs`` or ``wait_all()`` is empty while a wide fixture has a failed or unfinished job.

These lists have only the test's own jobs, so a loop that checks each job passes once the fixture's scope is widened.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux.findings import Finding
from pytest_flux.plugin.features import saved_jobs
from pytest_flux.plugin.features.unused_instance import used_member
from pytest_flux.plugin.features.wide_fixtures import notices
from pytest_flux.plugin.features.wide_fixtures.work import Work, by_fixture

if TYPE_CHECKING:
    from pytest_flux.plugin.instances.sharing.held import Held

_REMEDY = "to check its jobs, let the fixture return the instance's `jobs` or `wait_all()`"


def pytest_flux_provided(held: Held) -> None:
    """Watch the lists of an instance."""
    if held.request is not None and held.scope != "function":
        held.instance.lifecycle.on_no_jobs = partial(_report, held.request.config, held)


def _report(config: pytest.Config, held: Held) -> None:
    if used_member() not in ("jobs", "wait_all"):
        return
    # An instance has only one callback, and ours has replaced that of saved_jobs.
    saved_jobs.report(held.instance)
    for request, by_instance in by_fixture(config).copy().items():
        work = by_instance.get(held)
        if work is not None and work.generation == len(held.replaced_after) and _has_unsuccessful(held, work):
            fact = f"the list of jobs was empty, but {notices.describe(request)} has a failed or unfinished job"
            notices.report_once(request, Finding("fixture-jobs-omitted", fact, _REMEDY))


def _has_unsuccessful(held: Held, work: Work) -> bool:
    for jobid in sorted(work.jobs - work.completed):
        # The job may have been purged.
        with suppress(OSError):
            if held.instance.job(jobid).status != "COMPLETED":
                return True
        # Tests poll the list, so do not ask again.
        work.completed.add(jobid)
    return False
