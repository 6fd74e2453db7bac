"""The plugin that watches each phase of a test, and examines its failures. The first instance registers it."""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client.job_follow import JobFailed
from pytest_flux.findings import Finding
from pytest_flux.findings.codes import CAUSE, CODES, LIKELY_REMEDY
from pytest_flux.plugin.features.bad_days import attempt
from pytest_flux.plugin.features.causes.errors import has_ended_wait
from pytest_flux.plugin.features.causes.search import Scene, find_all, find_bypassed, find_causes
from pytest_flux.plugin.features.stuck import location
from pytest_flux.plugin.features.stuck.ticker import ticker
from pytest_flux.plugin.features.stuck.watch import Watch
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.reports import failure_report
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.settings import resolve_settings
from pytest_flux.plugin.verdict import filters
from pytest_flux.plugin.verdict.collection import register_of
from pytest_flux.simtime.errors import was_moving_clock

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_NAME = "flux-stuck"


def note_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch the tests that use an instance which has just started."""
    if not config.pluginmanager.has_plugin(_NAME):
        config.pluginmanager.register(StuckTests(config), _NAME)
    plugin = config.pluginmanager.get_plugin(_NAME)
    assert isinstance(plugin, StuckTests)
    plugin.add(instance)


class StuckTests:
    """Owns the watch of the current phase."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._watch: Watch | None = None
        # For each instance, the test or the name of the fixture that has started it; None if it is the pool's.
        self._starters: dict[FluxInstance, pytest.Item | str | None] = {}

    def add(self, instance: FluxInstance) -> None:
        """Record who has started an instance, and watch the rest of the current phase."""
        item, request = current.current_item(self._config), current.current_request(self._config)
        starter = item if request is None else request.fixturename
        self._starters[instance] = starter if instance.lifecycle.add_finalizer is None else None
        if item is not None and threading.current_thread() is threading.main_thread():
            self._begin(item)

    def _instances_of(self, item: pytest.Item) -> dict[FluxInstance, str]:
        """The running instances that a test uses, with their names. They include those of ``pytest_flux.start()``."""
        users, pool = (item, *pytest_private.requested_fixtures(item)), run.pool_if_any(self._config)
        found = {instance: "instance" for instance, starter in self._starters.copy().items() if starter in users}
        if pool is not None:
            found.update({held.instance: held.name for held in pool.used_by(item)})
        return {instance: name for instance, name in found.items() if instance.is_running}

    def _begin(self, item: pytest.Item) -> None:
        self._starters = {
            instance: starter for instance, starter in self._starters.copy().items() if instance.is_running
        }
        if self._watch is None and self._starters:
            # The fixtures report an invalid marker. An error in this hook would skip the teardown.
            with suppress(pytest.UsageError):
                self._watch = Watch(item, partial(self._instances_of, item), resolve_settings.stall_timeout_of(item))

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
    def pytest_fixture_setup(self) -> None:
        """If this fixture gets stuck, leave the programs of the earlier ones alone."""
        if self._watch is not None:
            self._watch.programs.spare_existing()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """End the watch. A test that it has interrupted fails, whatever the test has done with the error."""
        watch = None if current.is_subtest(self._config) else self._end()
        error = None if call.excinfo is None else call.excinfo.value
        failure = "" if watch is None else watch.failure
        if failure:
            call.excinfo = pytest.CallInfo.from_call(lambda: pytest.fail(failure, pytrace=False), call.when).excinfo
        item.stash[failure_report.WAS_MOVING_CLOCK] = error is not None and was_moving_clock(error)
        register_of(item).examine = partial(self._examine, item, watch, error)
        return (yield)

    def _examine(
        self, item: pytest.Item, watch: Watch | None, error: BaseException | None, report: pytest.TestReport
    ) -> list[Finding]:
        """The findings for a report."""
        register = register_of(item)
        reported = register.reported()
        if watch is not None and watch.failure:
            # The interruption has destroyed the evidence, so repeat the causes that the watch has found.
            register.listed = [each for each in watch.findings if CODES[each.code].title == LIKELY_REMEDY]
            return [*(each for each in reported if CODES[each.code].kind != CAUSE), *watch.findings]
        register.listed = getattr(error, "findings", ()) if isinstance(error, JobFailed) else ()
        has_passed = report.passed and report.when == "call" and not current.is_subtest(self._config)
        if not (report.failed or has_passed) or attempt.is_hidden(self._config):
            return reported
        instances = self._instances_of(item)
        if has_passed and not filters.forbids_a_cause(self._config):
            return [*reported, *find_bypassed(instances)]
        if not instances:
            return reported
        scene = Scene(
            instances,
            started=0.0 if watch is None else watch.started,
            frames=[frame for frame, _ in location.of_traceback(item, getattr(error, "__traceback__", None))],
            programs=[] if watch is None else [each.pid for each in watch.programs.list_trees()],
            moving=instances if item.stash[failure_report.WAS_MOVING_CLOCK] else (),
            error=error,
            stderr=report.capstderr,
            records=pytest_private.log_records(self._config),
            is_waiting=has_passed or (error is not None and has_ended_wait(error)),
        )
        return find_all(scene, reported) if has_passed else find_causes(scene, reported)

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """Explain what the test was waiting for. Its fixtures have not been torn down yet."""
        if (watch := self._end()) is not None and excinfo.type is KeyboardInterrupt:
            # A second Ctrl-C must not skip the teardown.
            with suppress(KeyboardInterrupt):
                watch.explain_interrupt(excinfo.value)

    def pytest_runtest_logfinish(self) -> None:
        """End a watch whose phase had no report."""
        self._end()

    def pytest_unconfigure(self) -> None:
        """Leave no thread behind."""
        self._end()
        ticker.stop()
