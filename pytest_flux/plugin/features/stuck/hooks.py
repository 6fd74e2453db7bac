"""The plugin that watches each phase of a test, and examines its failures. The first instance registers it."""

from __future__ import annotations

import math
import threading
from contextlib import suppress
from functools import partial

import pytest

from pytest_flux.findings import Finding
from pytest_flux.findings.codes import ERROR
from pytest_flux.findings.text import is_notice
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin.features.causes.errors import has_ended_wait, listed_by
from pytest_flux.plugin.features.causes.jobs import mark_retry
from pytest_flux.plugin.features.causes.search import Scene, find_all, find_bypassed, find_causes, find_in_instance
from pytest_flux.plugin.features.stuck import location
from pytest_flux.plugin.features.stuck.threads import StalledThreads
from pytest_flux.plugin.features.stuck.watch import Watch
from pytest_flux.plugin.instances import users
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.plugin.settings import resolve_settings
from pytest_flux.plugin.verdict import filters
from pytest_flux.plugin.verdict.collection import register_of
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.simtime.errors import was_moving_clock

_ONLY_OF_LAST_RUN = ("no-jobs", "stand-in-unused")
"""A test that starts its instance again may still do what these findings miss."""

_WITHOUT_JOBS = ("no-jobs", "no-job-services", "no-response")
"""An instance has one of these findings unless we have seen a job in it."""

_OF_WAITING_JOBS = (
    *("job-held", "job-pending", "queue-stopped", "nodes-unavailable", "resources-busy"),
    *("real-time-wait", "clock-stopped", "clock-held"),
)
"""A job that waits during a stop may still run in an instance that starts from the saved state."""


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugin."""
    config.pluginmanager.register(StuckTests(config), "flux-stuck")


class StuckTests:
    """Owns the watch of the current phase."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._watch: Watch | None = None
        self._ended: Watch | None = None
        # A test may have stopped its instances by the time of its report.
        self._last_user: pytest.Item | None = None
        self._threads = StalledThreads()
        # The findings about the instances that the current test has stopped, until they are added to a phase.
        self._of_stopped: dict[FluxInstance, list[Finding]] = {}
        self._has_stopped_jobs = False

    def pytest_flux_before_setup(self) -> None:
        """Forget the instances of a run that has ended before its call."""
        self._of_stopped, self._has_stopped_jobs = {}, False

    def pytest_flux_before_orderly_stop(self, instance: FluxInstance) -> None:
        """Examine an instance now, as it would have been examined after the test function."""
        config, item = self._config, current.current_item(self._config)
        # The jobs of a wide fixture are not the test's, and the teardown comes after the examination.
        if item is None or current.is_in_wide_fixture(config) or current.is_teardown(config):
            return
        instances = users.instances_of(item)
        if instance not in instances:
            return
        if filters.forbids_a_cause(config, item):
            started = 0.0 if self._watch is None else self._watch.started
            found = find_in_instance(Scene(instances, started, is_waiting=False, has_passed=True), instance)
            self._has_stopped_jobs |= not any(each.code in _WITHOUT_JOBS for each in found)
        else:
            found = list(find_bypassed([instance]))
        self._of_stopped.setdefault(instance, []).extend(found)

    def pytest_flux_after_start(self, instance: FluxInstance) -> None:
        """Watch the rest of the current phase."""
        if earlier := self._of_stopped.get(instance):
            self._of_stopped[instance] = [each for each in earlier if each.code not in _ONLY_OF_LAST_RUN]
        self._forget_saved_jobs(instance)
        item = current.current_item(self._config)
        if item is not None and threading.current_thread() is threading.main_thread():
            self._begin(item)

    def _forget_saved_jobs(self, started: FluxInstance) -> None:
        """Drop the findings about waiting jobs if an instance has started with jobs."""
        has_waiting = any(each.code in _OF_WAITING_JOBS for found in self._of_stopped.values() for each in found)
        if has_waiting and 0 < started.lifecycle.run.highest_jobid() < math.inf:
            for found in self._of_stopped.values():
                found[:] = [each for each in found if each.code not in _OF_WAITING_JOBS]

    def _begin(self, item: pytest.Item) -> None:
        is_wide = any(request.scope != "function" for request in state_of(self._config).requests)
        self._threads.note_step(item, is_wide_fixture=is_wide)
        if users.instances_of(item):
            self._last_user = item
        if self._watch is None and users.running(self._config):
            # The fixtures report an invalid marker. An error in this hook would skip the teardown.
            with suppress(pytest.UsageError):
                self._watch = Watch(item, partial(users.instances_of, item), resolve_settings.stall_timeout_of(item))

    def _end(self) -> Watch | None:
        watch, self._watch = self._watch, None
        if watch is not None:
            watch.close()
        return watch

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Watch a phase of a test, until its report is made."""
        self._begin(item)

    pytest_runtest_call = pytest_runtest_teardown = pytest_runtest_setup

    @pytest.hookimpl(tryfirst=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> None:
        """If this fixture gets stuck, leave the programs of the earlier ones alone."""
        if (item := current.current_item(self._config)) is not None:
            self._threads.note_step(item, is_wide_fixture=request.scope != "function")
        if self._watch is not None:
            self._watch.programs.spare_existing()

    def pytest_flux_phase_ended(self, phase: Phase) -> None:
        """End the watch. A test that it has interrupted fails, whatever the test has done with the error."""
        self._ended = None if phase.is_subtest else self._end()
        self._threads.note_end(has_stalled=self._ended is not None and bool(self._ended.failure))
        if self._ended is not None and self._ended.failure:
            phase.interruption = self._ended.failure
            phase.listed += self._ended.findings

    @pytest.hookimpl(trylast=True)
    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Search for the causes of a failure. For a stall, the watch has done that before interrupting the test."""
        examined = []
        if not phase.interruption:
            phase.listed += listed_by(phase.error)
            examined = self._examine(phase, self._ended)
        if phase.is_test_call and not phase.obstacle:
            stopped, self._of_stopped = self._of_stopped, {}
            found = [each for of_instance in stopped.values() for each in of_instance]
            if phase.outcome == "passed":
                examined = self._for_filters(phase.item, examined, found)
            elif phase.failed:
                # The causes were searched for without regard to the failure, so they may be misleading.
                examined += filter(is_notice, found)
        phase.findings += examined

    def _for_filters(self, item: pytest.Item, of_running: list[Finding], of_stopped: list[Finding]) -> list[Finding]:
        """Combine the findings about the instances of a passing test."""
        found = [*of_running, *of_stopped]
        without_jobs = sum(each.code in _WITHOUT_JOBS for each in of_running)
        if self._has_stopped_jobs or without_jobs < len(users.instances_of(item)):
            found = [each for each in found if each.code != "no-jobs"]
        # A failure that was retried keeps its own code too, for the filters that name that.
        retried = [each for each in map(mark_retry, found) if each.code == "retried"]
        if retried and filters.kinds_of(self._config, item)["retried"] == ERROR:
            found += retried
        return found

    def _examine(self, phase: Phase, watch: Watch | None) -> list[Finding]:
        item, error = phase.item, phase.error
        has_passed = phase.outcome == "passed" and phase.is_test_call
        if not (phase.failed or has_passed) or phase.obstacle or state_of(self._config).is_hidden:
            return []
        instances = users.instances_of(item)
        if has_passed and not filters.forbids_a_cause(self._config, item):
            return list(find_bypassed(instances))
        if not instances and (has_passed or item is not self._last_user):
            return []
        scene = Scene(
            instances,
            started=0.0 if watch is None else watch.started,
            frames=[frame for frame, _ in location.of_traceback(item, getattr(error, "__traceback__", None))],
            programs=[] if watch is None else [each.pid for each in watch.programs.list_trees()],
            moving=instances if error is not None and was_moving_clock(error) else (),
            error=error,
            stderr=phase.stderr,
            records=pytest_private.log_records(self._config),
            is_waiting=error is not None and has_ended_wait(error),
            has_passed=has_passed,
        )
        return find_all(scene) if has_passed else find_causes(scene, register_of(item).reported())

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """Explain what the test was waiting for. Its fixtures have not been torn down yet."""
        if (watch := self._end()) is not None and excinfo.type is KeyboardInterrupt:
            # A second Ctrl-C must not skip the teardown.
            with suppress(KeyboardInterrupt):
                watch.explain_interrupt(excinfo.value)

    def pytest_runtest_logfinish(self) -> None:
        """End a watch whose phase had no report."""
        self._end()

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self) -> None:
        """From now on, the threads of stalled tests must not block the exit."""
        self._threads.guard_exit()

    def pytest_unconfigure(self) -> None:
        """Leave no thread of the watches behind."""
        self._end()
        ticker.stop()
