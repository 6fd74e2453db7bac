"""Put the dead address of ``flux_isolate`` back. Without FLUX_URI, later tests would reach the system instance.

Code may remove the variable on purpose, to look like a run outside an allocation. So a removal lasts as long as its
author: a test with its hooks, a fixture of wide scope, a guest's block or, if it precedes the first test, the run.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial

import pytest

from pytest_flux.environment import dead_uri
from pytest_flux.environment.login_node import SYSTEM_URI
from pytest_flux.instance import environ_blocks
from pytest_flux.plugin.session.state import state_of
from pytest_flux.system.unpatched import os


class RemovedUri:
    """The plugin of an isolated run beside a system instance."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._inherited_system_uri = state_of(config).inherited_system_uri
        self._began_with_uri: bool | None = None
        # The fixtures that have removed the variable, or are being set up and may still do so.
        self._removers: set[pytest.FixtureRequest] = set()
        # The fixtures that have the variable only for their teardown, because the current test must go on without it.
        self._borrowers: set[pytest.FixtureRequest] = set()

    def pytest_flux_before_setup(self) -> None:
        """Note whether the first test has the variable."""
        if self._began_with_uri is None:
            self._began_with_uri = _has_uri()

    def pytest_flux_before_wide_fixture(self, request: pytest.FixtureRequest) -> None:
        """Let the fixture remove the variable until its teardown has finished."""
        if _has_uri():
            self._removers.add(request)
        request.addfinalizer(partial(self._end_fixture, request))

    def pytest_flux_wide_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """Protect the fixture's teardown."""
        if _has_uri():
            self._removers.discard(request)
        request.addfinalizer(partial(self._begin_teardown, request))

    @pytest.hookimpl(wrapper=True)
    def pytest_flux_after_teardown(self) -> Generator[None, object, object]:
        """Act after the other plugins, which end blocks and may raise errors."""
        try:
            return (yield)
        finally:
            self._put_back()

    def _begin_teardown(self, request: pytest.FixtureRequest) -> None:
        state, was_missing = state_of(self._config), not _has_uri()
        self._put_back()
        # A fixture whose parameter changes is torn down in the setup of a test, after the hooks of that test.
        if was_missing and _has_uri() and state.item is not None and not state.is_teardown:
            self._borrowers.add(request)

    def _end_fixture(self, request: pytest.FixtureRequest) -> None:
        self._removers.discard(request)
        if request not in self._borrowers:
            self._put_back()
            return
        self._borrowers.remove(request)
        if os.environ.get("FLUX_URI") == dead_uri.ISOLATED:
            environ_blocks.assign({"FLUX_URI": None})

    def _put_back(self) -> None:
        is_guest = os.environ.get(SYSTEM_URI) not in (None, self._inherited_system_uri)
        if self._began_with_uri and not (_has_uri() or self._removers or is_guest):
            environ_blocks.assign({"FLUX_URI": dead_uri.ISOLATED})


def _has_uri() -> bool:
    return bool(os.environ.get("FLUX_URI"))
