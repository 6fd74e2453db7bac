"""The plugin that watches each phase of a test, and examines its failures. The first instance registers it."""

from __future__ import annotations

import threading
from contextlib import suppress
from functools import partial

import pytest

from pytest_flux.clock.errors import was_moving_clock
from pytest_flux.findings.failed_calls import clear_all
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.causes.errors import has_ended_wait, listed_by
from pytest_flux.plugin.features.causes.examination import Examination
from pytest_flux.plugin.features.causes.failed_calls import HINT, needs_hint
from pytest_flux.plugin.features.causes.search import Scene, find_causes
from pytest_flux.plugin.features.stuck import location
from pytest_flux.plugin.features.stuck.threads import StalledThreads
from pytest_flux.plugin.features.stuck.watch import Watch
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.plugin.settings import resolve_settings
from pytest_flux.plugin.verdict.collection import register_of
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugin."""
    activation.register(config, StuckTests(config))


class StuckTests:
    """Owns the watch of the current phase."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._watch: Watch | None = None
        self._ended: Watch | None = None
        # A test may have stopped its instances by the time of its report.
        self._last_user: pytest.Item | None = None
        self._threads = StalledThreads()
        self._examination: Examination | None = None

    def _examination_of(self, item: pytest.Item) -> Examination:
        if self._examination is None or self._examination.item is not item:
            self._examination = Examination(item)
        return self._examination

    def pytest_flux_before_setup(self) -> None:
        """Forget the instances of a run that has ended before its call, and the errors of earlier tests."""
        self._examination = None
        clear_all()

    def pytest_flux_before_orderly_stop(self, instance: FluxInstance, error: BaseException | None) -> None:
        """Examine an instance while it still responds."""
        if (item := current.current_item(self._config)) is not None:
            started = 0.0 if self._watch is None else self._watch.started
            self._examination_of(item).before_stop(instance, started, error)

    def pytest_flux_before_kill(self, item: pytest.Item, instance: FluxInstance) -> None:
        """Note an instance that cannot be examined."""
        self._examination_of(item).before_kill(instance)

    def pytest_flux_after_start(self, instance: FluxInstance) -> None:
        """Watch the rest of the current phase."""
        if (item := current.current_item(self._config)) is not None:
            self._examination_of(item).after_start(instance)
            if threading.current_thread() is threading.main_thread():
                self._begin(item)

    def _begin(self, item: pytest.Item) -> None:
        is_wide = any(request.scope != "function" for request in state_of(self._config).requests)
        self._threads.note_step(item, is_wide_fixture=is_wide)
        if used_instances.instances_of(item):
            self._last_user = item
        if self._watch is None and used_instances.running(self._config):
            # The fixtures report an invalid marker. An error in this hook would skip the teardown.
            with suppress(pytest.UsageError):
                self._watch = Watch(
                    item, partial(used_instances.instances_of, item), resolve_settings.stall_timeout_of(item)
                )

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
        item = phase.item
        if not phase.interruption:
            phase.listed += listed_by(phase.error)
        if phase.obstacle or state_of(self._config).is_hidden:
            return
        if phase.failed and not phase.interruption and (item is self._last_user or used_instances.instances_of(item)):
            phase.findings += find_causes(self._scene_of(phase), register_of(item).reported())
        if phase.is_test_call:
            examination, self._examination = self._examination_of(item), None
            if phase.outcome == "passed":
                phase.findings += examination.of_passed_test(partial(self._scene_of, phase))
                examination.add_failed_calls(phase)
            elif phase.failed:
                phase.findings += examination.of_ended_instances(phase.error)

    def pytest_flux_add_evidence(self, phase: Phase, evidence: Evidence) -> None:
        """Say that real brokers may have hidden the cause of a failure."""
        if needs_hint(phase):
            evidence.add_section(Position.FINDINGS, "flux: hint", HINT)

    def _scene_of(self, phase: Phase) -> Scene:
        item, error, watch = phase.item, phase.error, self._ended
        instances = used_instances.instances_of(item)
        return Scene(
            instances,
            started=0.0 if watch is None else watch.started,
            frames=[frame for frame, _ in location.of_traceback(item, getattr(error, "__traceback__", None))],
            programs=[] if watch is None else [each.pid for each in watch.programs.list_trees()],
            moving=instances if error is not None and was_moving_clock(error) else (),
            error=error,
            stderr=phase.stderr,
            records=pytest_private.log_records(self._config),
            is_waiting=error is not None and has_ended_wait(error),
        )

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
