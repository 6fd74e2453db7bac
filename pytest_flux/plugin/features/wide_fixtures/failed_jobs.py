"""Tell a test with ``error:job-failed`` about the failed jobs of its wide fixtures, which the filter does not cover.

A fixture may prepare a failed job on purpose, so this is only a notice. Unlike ``work.py``, it concerns every kind of
instance, even one that the fixture stops again: a finished Job remembers its result.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client import waiting
from pytest_flux.client.own_requests import own_requests
from pytest_flux.findings import Finding
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.history.details import read_details
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.wide_fixtures import notices
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.verdict import filters

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.job import Job
    from pytest_flux.plugin.verdict.phase import Phase

_CODE = "job-failed"
_TIMEOUT = 10.0
_REMEDY = "the filter covers only the test's own jobs, so call check() on those of the fixture"


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugin."""
    activation.register(config, FailedJobs(config))


class FailedJobs:
    """The jobs of each wide fixture, if some test of the run has the filter."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._earlier: set[Job] = set()
        self._jobs: dict[pytest.FixtureRequest, dict[FluxInstance, list[Job]]] = {}

    @own_requests()
    def _look(self, request: pytest.FixtureRequest | None) -> None:
        """Attribute the jobs since the last look to the fixture of ``request``, if that is a wide one."""
        item = current.current_item(self._config)
        if item is None or _CODE not in filters.errors_of_any_test(item.session):
            return
        earlier, self._earlier = self._earlier, set()
        for instance in [each for each in used_instances.running(self._config) if each.lifecycle.may_respond]:
            # A test that uses an instance which does not respond gets a notice of its own.
            with (
                waiting.real_time,
                suppress(OSError, InstanceError),
                instance.lifecycle.history.answering_within(_TIMEOUT),
            ):
                jobs = instance._new_jobs
                self._earlier.update(jobs)
                if request is not None and request.scope != "function":
                    self._add(request, instance, [job for job in jobs if job not in earlier])

    def _add(self, request: pytest.FixtureRequest, instance: FluxInstance, new: list[Job]) -> None:
        if request not in self._jobs:
            self._jobs[request] = {}
            request.addfinalizer(partial(self._jobs.pop, request))
        jobs = self._jobs[request].setdefault(instance, [])
        jobs += new
        read_details(jobs)

    @pytest.hookimpl(trylast=True)
    def pytest_flux_before_wide_fixture(self) -> None:
        """The jobs so far belong to the fixture that has requested this one, or to tests."""
        self._look(current.current_request(self._config))

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_wide_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """Take the fixture's jobs from the history, before the pool starts a new one."""
        self._look(request)

    def pytest_flux_before_orderly_stop(self) -> None:
        """A fixture may stop its instance before it returns."""
        if current.is_in_wide_fixture(self._config):
            self._look(current.current_request(self._config))

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Look at the jobs after the call, because the test may have waited for them."""
        if not (self._jobs and phase.is_test_call and phase.outcome == "passed"):
            return
        requested = pytest_private.requested_fixtures(phase.item)
        for request, by_instance in self._jobs.items():
            if request.fixturename not in requested or _CODE not in filters.errors_of(phase.item):
                continue
            failed = [job for instance, jobs in by_instance.items() for job in _failed(instance, jobs)]
            if failed:
                job = failed[0]
                fact = f"job {job} ({job.name}) of {notices.describe(request)} has the status {job.status}"
                notices.report_once(request, Finding("fixture-job-failed", fact, _REMEDY))


def _failed(instance: FluxInstance, jobs: list[Job]) -> list[Job]:
    unfinished = [job for job in jobs if job._final is None]
    if unfinished and instance.lifecycle.may_respond:
        with (
            waiting.real_time,
            suppress(OSError, InstanceError),
            instance.lifecycle.history.answering_within(_TIMEOUT),
        ):
            read_details(unfinished)
    return [job for job in jobs if job._final is not None and job.status in ("FAILED", "TIMEOUT")]
