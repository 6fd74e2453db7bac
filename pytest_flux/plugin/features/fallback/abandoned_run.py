"""Hide the rest of a test's run from pytest, because another run will replace it.

``rerun.py`` can hide a run only from its start. Doing that for every test, in case it turns out to need the embedded
broker, would delay all reports. So the hook calls are canceled instead. pluggy has one way to do so: a wrapper raises
an exception before its ``yield``, and another wrapper around it catches the exception.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest

__tracebackhide__ = True


class _Canceled(Exception):
    """Keeps the remaining implementations of a hook from running."""


class _Catcher:
    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logreport(self) -> Generator[None, object, object]:
        try:
            return (yield)
        except _Canceled:
            return []

    pytest_runtest_logfinish = pytest_exception_interact = pytest_runtest_teardown = pytest_runtest_logreport


class AbandonedRun:
    """A plugin that hides the run of ``item`` until it is closed."""

    def __init__(self, item: pytest.Item) -> None:
        self._item = item
        # The plugin that is registered last has the outermost wrappers.
        self._plugins = (self, _Catcher())
        for plugin in self._plugins:
            item.config.pluginmanager.register(plugin)

    def close(self) -> None:
        """Stop hiding."""
        for plugin in self._plugins:
            self._item.config.pluginmanager.unregister(plugin)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> Generator[None, object, object]:
        """Drop the test's reports, but not the late errors of earlier tests."""
        return (yield from self._unless_abandoned(report.nodeid))

    pytest_exception_interact = pytest_runtest_logreport

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logfinish(self, nodeid: str) -> Generator[None, object, object]:
        """The test finishes only with its next run."""
        return (yield from self._unless_abandoned(nodeid))

    def _unless_abandoned(self, nodeid: str) -> Generator[None, object, object]:
        if nodeid == self._item.nodeid:
            raise _Canceled
        return (yield)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: object) -> Generator[None, object, object]:
        """Keep fixtures of wide scope for the next run, which also reports the errors of their teardown."""
        if nextitem is not item.parent:
            item.ihook.pytest_runtest_teardown(item=item, nextitem=item.parent)
            raise _Canceled
        return (yield)
