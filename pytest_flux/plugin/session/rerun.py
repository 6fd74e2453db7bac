"""Run one test item many times, each time as pytest would run it once.

Every run goes through the whole ``pytest_runtest_protocol`` hook, so other plugins treat it like any test: it gets
its own timeout, its own reruns if it is marked ``flaky``, and so on. What the run reports is recorded instead of
logged, so that the caller can choose the run that the user sees.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from pytest_flux.plugin.session import pytest_private

_RECORDED = ("pytest_runtest_logreport", "pytest_warning_recorded")
_DROPPED = ("pytest_runtest_logstart", "pytest_runtest_logfinish")


class Recording:
    """The reports and warnings of one run."""

    def __init__(self) -> None:
        self.reports: list[pytest.TestReport] = []
        self.steps: list[partial[Any]] = []

    @property
    def has_failed(self) -> bool:
        """Whether the test, one of its subtests or a fixture has failed."""
        return any(report.failed for report in self.reports)

    @property
    def has_passed(self) -> bool:
        """Whether the test function has run and passed, and nothing else has failed."""
        calls = [report for report in self.reports if report.when == "call"]
        return bool(calls) and calls[-1].passed and not self.has_failed

    def replay(self) -> None:
        """Log the run."""
        for step in self.steps:
            step()


class _RecordingHooks:
    """Stands in for ``item.ihook``, through which pytest, subtests and plugins log their reports."""

    def __init__(self, hooks: Any, recording: Recording, *, is_hidden: bool) -> None:  # noqa: ANN401
        self._hooks = hooks
        self._recording = recording
        # A hidden run must not open the debugger.
        self._dropped = (*_DROPPED, "pytest_exception_interact") if is_hidden else _DROPPED

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401
        hook = getattr(self._hooks, name)
        if name in self._dropped:
            return lambda **_: None
        return _RecordedHook(hook, self._recording) if name in _RECORDED else hook


class _RecordedHook:
    def __init__(self, hook: Any, recording: Recording) -> None:  # noqa: ANN401
        self._hook = hook
        self._recording = recording

    def __call__(self, **arguments: Any) -> None:  # noqa: ANN401
        self._recording.reports.append(arguments["report"])
        self._recording.steps.append(partial(self._hook, **arguments))

    def call_historic(self, **arguments: Any) -> None:  # noqa: ANN401
        self._recording.steps.append(partial(self._hook.call_historic, **arguments))


class Rerunner:
    """Create it before the item's first run. ``plugin`` is the caller, whose own protocol hooks are skipped."""

    def __init__(self, item: pytest.Item, plugin: object) -> None:
        self._item = item
        manager = item.config.pluginmanager
        # A forked run could not tell us about its instance.
        skipped = [each for each in (plugin, manager.get_plugin("pytest_forked")) if each is not None]
        self._protocol = manager.subset_hook_caller("pytest_runtest_protocol", skipped)
        self._containers: list[Any] = [
            vars(item),
            *pytest_private.run_state(item),
            item.own_markers,
            item.user_properties,
            pytest_private.doctest_globals(item),
            pytest_private.failed_subtests(item.config),
        ]
        self._contents = [container.copy() for container in self._containers]
        self._has_run = False

    def run(self, nextitem: pytest.Item | pytest.Collector | None, *, is_hidden: bool) -> Recording:
        """Run the test with new fixtures. Those of wider scope are kept if ``nextitem`` needs them."""
        if self._has_run:
            self._reset()
        self._has_run = True
        recording = Recording()
        record = partial(_RecordingHooks, recording=recording, is_hidden=is_hidden)
        with pytest_private.wrapping_hooks(self._item.session, record):
            self._protocol(item=self._item, nextitem=nextitem)
        # pytest fails a test for its subtests only when it logs the test's report.
        failed = pytest_private.failed_subtests(self._item.config)
        recording.steps.insert(0, partial(_refill, failed, failed.copy()))
        return recording

    def _reset(self) -> None:
        """Undo the changes that a run has made to the item."""
        for container, content in zip(self._containers, self._contents, strict=True):
            _refill(container, content)
        pytest_private.renew(self._item)


def _refill(container: Any, content: Any) -> None:  # noqa: ANN401 - two lists or two dicts
    container.clear()
    (container.update if isinstance(container, dict) else container.extend)(content)
