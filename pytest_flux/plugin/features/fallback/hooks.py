"""The plugin that notices a need for the embedded broker, and reruns the test there.

Settings reveal most needs before an instance starts (``plugin/instances/broker_choice.py``). Two facts reveal the
others: a marked error (``feature_support/embedded_need.py``), and real tasks on fake nodes (``fake_nodes.py``).

Invariants:

* Nothing changes for a test without such a fact, or one that has provided for it with a skip or a specific
  ``xfail``.
* A test is rerun only if ``broker="auto"`` has chosen a real instance that we can replace.
* A test that passes although its tasks could not run stays passed, with a notice, because it may not be safe to
  repeat. The exception is a fixture with ``cluster=``: its test is rerun, or else skipped.
* A test may wait for ever for a lost job. With ``cluster=``, it is interrupted: within seconds if the instance is a
  fixture's, and once the test seems stuck if the instance is from ``start()``. It is then rerun, or else skipped.
* A test is rerun at most once, and a failure that pytest has already received stays a failure.
* Later tests get the installed Flux again (``plugin/instances/sharing/places.py``).
"""

from __future__ import annotations

import threading
from collections.abc import Generator
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.feature_support.embedded_need import find_need
from pytest_flux.findings.codes import ERROR
from pytest_flux.plugin.features.fallback import fake_nodes
from pytest_flux.plugin.features.fallback.abandoned_run import AbandonedRun
from pytest_flux.plugin.features.fallback.stale_connection import StaleConnections
from pytest_flux.plugin.instances import users
from pytest_flux.plugin.instances.broker_choice import preferring_embedded
from pytest_flux.plugin.session import current, pytest_private, skips
from pytest_flux.plugin.session.rerun import Rerunner
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.verdict import filters

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.log import InstanceLog
    from pytest_flux.plugin.verdict.phase import Phase

_NAME = "flux-fallback"
_REMEDY = 'to start there directly, set broker="embedded", as in @pytest.mark.flux(broker="embedded")'


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch tests from now on, if this instance has real brokers."""
    is_auto = instance.settings.broker == "auto"
    # Whoever asks start() for real brokers gets exactly what they do.
    if (is_auto or instance.lifecycle.is_of_fixture) and instance.lifecycle.engine() == "system":
        plugin = config.pluginmanager.get_plugin(_NAME)
        if plugin is None:
            config.pluginmanager.register(plugin := Fallback(config), _NAME)
        plugin.add(instance)


def _end_of_log(instance: FluxInstance) -> tuple[InstanceLog, int]:
    return instance.lifecycle.run.output, instance.lifecycle.run.output.position()


def _is_expected(item: pytest.Item, error: BaseException | None, *, trusts_any: bool = False) -> bool:
    """Whether a test has provided for this error.

    A plain ``xfail`` is presumably about another error, so it counts only with ``trusts_any``. The same goes for a
    condition that is a string: tests with one have always had their second run.
    """
    if isinstance(error, (pytest.skip.Exception, pytest.xfail.Exception)):
        return True
    if error is None or item.config.getoption("runxfail", default=True):
        return False
    for marker in item.iter_markers("xfail"):
        conditions = [marker.kwargs["condition"]] if "condition" in marker.kwargs else marker.args
        is_met = any(each for each in conditions if not isinstance(each, str))
        if trusts_any and not is_met:
            strings = [each for each in conditions if isinstance(each, str)]
            is_met = any(pytest_private.is_condition_true(item, marker, each) for each in strings)
        raises = marker.kwargs.get("raises")
        if raises is None and (is_met or (trusts_any and not conditions)):
            return True
        if isinstance(raises, (type, tuple)) and isinstance(error, raises) and (is_met or not conditions):
            return True
    return False


def _forbids_second_run(item: pytest.Item) -> bool:
    """Whether a filter fails the test for having run again."""
    return filters.kinds_of(item.config, item)["needs-embedded"] == ERROR


class Fallback:
    """Follows the current test through its first run and, if there is one, its second."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._state = state_of(config)
        item = current.current_item(config)
        self._rerunner = None if item is None else Rerunner(item, has_started=True)
        # The real instances, each with its logs since the current run started. A restart begins a new log.
        self._instances: dict[FluxInstance, list[tuple[InstanceLog, int]]] = {}
        # Those that were started for this run, and would be started again for another.
        self._new: list[FluxInstance] = []
        self._logged_call: pytest.TestReport | None = None
        self._need = self._remedy = ""
        self._abandoned: tuple[AbandonedRun, StaleConnections] | None = None
        self._is_second_run = False
        self._watch: ExitStack | None = None
        self._is_stuck = False

    def add(self, instance: FluxInstance) -> None:
        """Record an instance that has just started. It may have stopped again when a report is made."""
        self._instances = {**self._instances, instance: [*self._instances.get(instance, ()), _end_of_log(instance)]}
        if instance.lifecycle.is_of_fixture or not current.is_in_wide_fixture(self._config):
            self._new.append(instance)
        item = self._state.item
        if item is not None and not self._state.is_teardown and threading.current_thread() is threading.main_thread():
            self._start_watch(item)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Save the state of a test before it runs."""
        if not self._is_second_run:
            self._rerunner, self._logged_call = Rerunner(item), None
        self._instances = {each: [_end_of_log(each)] for each in self._instances if each.is_running}
        self._new = []
        return (yield)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Record whether pytest has counted the test. Subtests have their own class of report."""
        if report.when == "call" and type(report) is pytest.TestReport:
            self._logged_call = report

    # -- tasks on fake nodes

    def _with_lost_tasks(self, item: pytest.Item) -> list[FluxInstance]:
        """The instances of a test that could not run one of its jobs."""
        lost = [each for each, logs in self._instances.items() if fake_nodes.has_lost_tasks(each, logs)]
        return [each for each in lost if each in self._new or each in users.instances_of(item)]

    def _start_watch(self, item: pytest.Item) -> None:
        if self._watch is None and any(each.settings.has_fake_nodes for each in self._instances):
            self._watch, self._is_stuck = ExitStack(), False
            self._watch.enter_context(fake_nodes.interrupting(partial(self._with_lost_tasks, item), self._must_end))

    pytest_flux_before_setup = pytest_flux_before_call = _start_watch

    def _must_end(self, lost: list[FluxInstance]) -> bool:
        return self._is_stuck or any(map(fake_nodes.voids_a_pass, lost))

    def pytest_flux_stuck(self, item: pytest.Item) -> str | None:
        """Give up hope that a test of ``start(cluster=)`` passes without its job."""
        if self._watch is None or all(each.settings.cluster is None for each in self._with_lost_tasks(item)):
            return None
        self._is_stuck = True
        return f"The test is interrupted: {fake_nodes.REASON}."

    def _stop_watch(self) -> None:
        if self._watch is not None and not current.is_subtest(self._config):
            self._watch.close()
            self._watch = None

    pytest_keyboard_interrupt = _stop_watch

    # -- the second run

    def pytest_flux_phase_ended(self, phase: Phase) -> None:
        """Abandon a run that has raised an error before other plugins see its report."""
        self._stop_watch()
        if phase.error is not None:
            self._abandon_if_needed(phase, self._with_lost_tasks(phase.item))

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Do the same for a TestCase or a passing test, before other features examine it."""
        # A passing test may have expected its job to fail, but not for this reason.
        lost = self._with_lost_tasks(phase.item) if phase.error is not None or phase.when == "call" else []
        self._abandon_if_needed(phase, lost)
        if self._is_second_run:
            self._explain(phase, is_unmet=find_need(phase.error) is not None)
        if phase.is_abandoned or not lost:
            return
        if any(map(fake_nodes.voids_a_pass, lost)) or fake_nodes.is_interruption(phase.error):
            _discount(phase, is_auto=all(each.settings.broker == "auto" for each in lost))
        else:
            fake_nodes.report(lost)

    def pytest_flux_before_failure(self, phase: Phase) -> None:
        """Do the same for a test that we are about to fail, unless the user has asked for that with a filter."""
        if not any(each.code == fake_nodes.CODE for each in phase.listed):
            self._abandon_if_needed(phase, self._with_lost_tasks(phase.item), is_failing=True)

    def _abandon_if_needed(self, phase: Phase, lost: list[FluxInstance], *, is_failing: bool = False) -> None:
        need = find_need(phase.error)
        lost = [each for each in lost if is_failing or phase.error is not None or fake_nodes.voids_a_pass(each)]
        if lost and (_is_expected(phase.item, phase.error, trusts_any=True) or _forbids_second_run(phase.item)):
            # With ``fake-resources``, only a failure leads to a second run. It must not fail a test that an ``xfail``
            # or a plugin's retry would have saved.
            lost = [each for each in lost if each.settings.cluster is not None]
        if (need or lost) and not self._is_second_run and self._may_rerun(phase):
            replaceable = self._replaceable(phase.item)
            if replaceable and (need or replaceable.intersection(lost)):
                self._need, self._state.is_hidden = need or fake_nodes.NEED, True
                concerned = replaceable if need else lost
                is_of_sites = all(each.settings.has_fake_nodes for each in concerned)
                self._remedy = fake_nodes.EMBED_SITES if is_of_sites else _REMEDY
                self._abandoned = AbandonedRun(phase.item), StaleConnections(phase.item, replaceable)
        phase.is_abandoned = self._abandoned is not None

    def _may_rerun(self, phase: Phase) -> bool:
        # Bad days rerun the test themselves, and a forked process ends with this run.
        if self._abandoned is not None or self._state.is_repeated or current.is_forked(self._config):
            return False
        return not (self._logged_call and self._logged_call.failed) and not _is_expected(phase.item, phase.error)

    def _replaceable(self, item: pytest.Item) -> set[FluxInstance]:
        used = {*self._new, *(held.instance for held in users.held_by(item, with_enclosing=False))}
        # A new instance would lack what earlier tests have done in one with restore=False.
        used -= {held.instance for held in users.held_by(item, with_enclosing=False) if held.keeps_state}
        return {each for each in used if each in self._instances and each.settings.broker == "auto"}

    def _explain(self, phase: Phase, *, is_unmet: bool) -> None:
        """Say why the test ran again. If the need ``is_unmet``, it was that of an instance that we cannot replace."""
        if is_unmet:
            self._need = ""
        elif self._need and (phase.when, phase.outcome) != ("setup", "passed"):
            fact = f"the test needs the embedded broker for {self._need}, so its result is from a second run there"
            findings.report(findings.Finding("needs-embedded", fact, self._remedy))

    def pytest_flux_after_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        """Replace an abandoned run."""
        if self._abandoned is None or self._rerunner is None:
            return
        abandoned, stale_connections = self._abandoned
        abandoned.close()
        self._abandoned, self._state.is_hidden, self._is_second_run = None, False, True
        self._config.pluginmanager.register(stale_connections)
        try:
            self._rerunner.reset()
            with preferring_embedded(self._config, is_for_one_test=True):
                recording = self._rerunner.run(nextitem, is_hidden=False)
        finally:
            self._is_second_run = False
            self._config.pluginmanager.unregister(stale_connections)
        # If only the teardown has shown the need, pytest must not count the test twice.
        if self._logged_call is not None:
            recording.drop([report for report in recording.reports if report.when == "call" and not report.failed])
        recording.replay()
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)


def _discount(phase: Phase, *, is_auto: bool) -> None:
    """Skip a test whose tasks could not run, and that gets no second run. With ``auto``, its own failure remains."""
    is_void = phase.when == "call" and (phase.outcome == "passed" or (phase.failed and not is_auto))
    if is_void or (phase.failed and fake_nodes.is_interruption(phase.error)):
        phase.obstacle = fake_nodes.REASON
        skips.remedies[phase.obstacle] = "set broker='embedded' for its instance" if is_auto else skips.USE_EMBEDDED
    elif phase.failed:
        phase.failures.append(("flux: fake nodes", fake_nodes.REASON))
