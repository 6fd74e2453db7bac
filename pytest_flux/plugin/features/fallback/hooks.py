"""The plugin that notices a need for the embedded broker, and reruns the test there.

Settings reveal most needs before an instance starts (``instance/preparation.py:with_capable_broker``). Two facts
reveal the others: a marked error (``system/embedded_need.py``), and real tasks on fake nodes
(``plugin/settings/cluster.py``).

Invariants:

* Nothing changes for a test without such a fact, or without a real instance that ``broker="auto"`` has chosen.
* Nor does it for a test that has provided for the failure, with a skip or a specific ``xfail``.
* A test is rerun at most once, and a failure that pytest has already received stays a failure.
* Later tests get the installed Flux again (``plugin/instances/sharing/places.py``).
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.instance import standalone
from pytest_flux.plugin.features.bad_days import attempt
from pytest_flux.plugin.features.fallback.abandoned_run import AbandonedRun
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.essentials import state_of
from pytest_flux.plugin.session.rerun import Rerunner
from pytest_flux.plugin.settings import cluster, resolve_settings
from pytest_flux.system.embedded_need import find_need

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings

_NAME = "flux-fallback"
_REMEDY = 'to start there directly, set broker="embedded", as in @pytest.mark.flux(broker="embedded")'


def note_start(config: pytest.Config, lifecycle: Lifecycle) -> None:
    """Watch tests from now on, if ``broker="auto"`` has chosen the installed Flux for this instance."""
    if _is_replaceable(lifecycle):
        plugin = config.pluginmanager.get_plugin(_NAME)
        if plugin is None:
            config.pluginmanager.register(plugin := Fallback(config), _NAME)
        plugin.add(lifecycle)


def _is_replaceable(lifecycle: Lifecycle) -> bool:
    return lifecycle.settings.broker == "auto" and lifecycle.engine() == "system"


def _is_expected(item: pytest.Item, error: BaseException | None) -> bool:
    """Whether a test has provided for this error. A plain ``xfail`` is presumably about another one."""
    if isinstance(error, (pytest.skip.Exception, pytest.xfail.Exception)):
        return True
    if error is None or item.config.getoption("runxfail", default=True):
        return False
    for marker in item.iter_markers("xfail"):
        conditions = [marker.kwargs["condition"]] if "condition" in marker.kwargs else marker.args
        # Only pytest can evaluate a condition that is a string.
        is_met = any(each and not isinstance(each, str) for each in conditions)
        raises = marker.kwargs.get("raises")
        if raises is None and is_met:
            return True
        if isinstance(raises, (type, tuple)) and isinstance(error, raises) and (is_met or not conditions):
            return True
    return False


class Fallback:
    """Follows the current test through its first run and, if there is one, its second."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._state = state_of(config)
        item = current.current_item(config)
        self._rerunner = None if item is None else Rerunner(item, has_started=True)
        # The test's replaceable instances, each with the position in its log at which the test began.
        self._instances: dict[Lifecycle, int] = {}
        self._logged_call: pytest.TestReport | None = None
        self._need = ""
        standalone.adjusters.append(self._adjust_start)
        config.add_cleanup(partial(standalone.adjusters.remove, self._adjust_start))

    def add(self, lifecycle: Lifecycle) -> None:
        """Record an instance that has just started. The pool may not hold it any more when a report is made."""
        if lifecycle.add_finalizer is not None or not current.is_in_wide_fixture(self._config):
            self._instances[lifecycle] = lifecycle.output.position()

    def _adjust_start(self, settings: Settings) -> Settings:
        # We cannot replace an instance of start() later, so other tests would inherit the choice from a wide fixture.
        if current.is_in_wide_fixture(self._config):
            return settings
        return resolve_settings.with_fallback(settings, self._config)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        """Save the state of a test before it runs."""
        if not self._state.is_fallback:
            self._rerunner, self._instances, self._logged_call = Rerunner(item), {}, None
        return (yield)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Record whether pytest has counted the test. Subtests have their own class of report."""
        if report.when == "call" and type(report) is pytest.TestReport:
            self._logged_call = report

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        """Abandon a run that needs the embedded broker, before other wrappers see its report."""
        report = yield
        # Bad days rerun the test themselves, and a forked process ends with this run.
        if attempt.current(self._config) is not None or current.is_forked(self._config):
            return report
        error = None if call.excinfo is None else call.excinfo.value
        need = find_need(error)
        if self._state.is_fallback:
            self._explain(report, is_unmet=need is not None)
        elif self._state.rerun is None and not (self._logged_call and self._logged_call.failed):
            self._add_held(item)
            if self._instances and (need := need or self._need_of_tasks(report)) and not _is_expected(item, error):
                self._need = need
                self._state.rerun = partial(self._run_again, item, AbandonedRun(item))
        if self._state.rerun is not None and not report.passed:
            # Other plugins must not retry the run, and we must not keep its files as those of a failure.
            report.outcome, report.longrepr = "skipped", (str(item.path), 0, self._need)
        return report

    def _add_held(self, item: pytest.Item) -> None:
        pool = run.pool_if_any(self._config)
        for held in () if pool is None else pool.of_fixtures(item):
            if _is_replaceable(held.instance.lifecycle):
                self._instances.setdefault(held.instance.lifecycle, held.mark)

    def _need_of_tasks(self, report: pytest.TestReport) -> str | None:
        for lifecycle, start in self._instances.copy().items():
            # A passing test may have expected its job to fail, but not for this reason. It would be skipped.
            counts = report.failed or (report.when == "call" and lifecycle.add_finalizer is not None)
            is_site = lifecycle.settings.cluster is not None
            if counts and is_site and cluster.has_lost_tasks(lifecycle.output.text(start), lifecycle.size):
                return "real tasks on the fake nodes of a cluster"
        return None

    def _explain(self, report: pytest.TestReport, *, is_unmet: bool) -> None:
        """Say why the test ran again. If the need ``is_unmet``, it was that of an instance that we cannot replace."""
        if is_unmet:
            self._need = ""
        elif self._need and not (report.when == "setup" and report.passed):
            fact = f"the test needs the embedded broker for {self._need}, so its result is from a second run there"
            findings.report(findings.Finding("needs-embedded", fact, _REMEDY))

    def _run_again(self, item: pytest.Item, abandoned: AbandonedRun, nextitem: pytest.Item | None) -> None:
        assert self._rerunner is not None
        abandoned.close()
        self._state.rerun, self._state.is_fallback = None, True
        try:
            self._rerunner.reset()
            recording = self._rerunner.run(nextitem, is_hidden=False)
        finally:
            self._state.is_fallback = False
        # If only the teardown has shown the need, pytest must not count the test twice.
        if self._logged_call is not None:
            recording.drop([report for report in recording.reports if report.when == "call" and not report.failed])
        recording.replay()
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
