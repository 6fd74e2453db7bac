"""Stop a run that turns out to use pytest-flux when it is too late to isolate it.

Its conftests and modules have already seen the user's Flux, and may have kept the address. Going on would also make
the protection depend on the order of the tests.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest

from pytest_flux.plugin.session import definitions, pytest_private, users_flux
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import interface, options
from pytest_flux.system.unpatched import os

__tracebackhide__ = True
_SCANNED = "PYTEST_FLUX_SCANNED"
"""While pytest-xdist starts its workers, the root directory of a suite in which the controller has found no use."""


def is_scanned_by_controller(config: pytest.Config) -> bool:
    """Whether this is a worker that need not read the suite again. The programs of its tests do not inherit that."""
    return os.environ.pop(_SCANNED, None) == str(config.rootpath)


class LateUse:
    """The plugin of a run that can reach the user's Flux, and seems not to use us."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._session: pytest.Session | None = None
        self._is_used = self._has_failed_attempt = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_collection(self, session: pytest.Session) -> None:
        """Remember the session."""
        self._session = session

    def pytest_itemcollected(self, item: pytest.Item) -> None:
        """Find the uses that another plugin has added, also in the tests that -k or -m will deselect."""
        if not self._is_used and definitions.has_flux_fixture(item):
            self._note_use()

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Hooks may have added options or fixtures since then."""
        if interface.is_any_given(self._config) or any(map(definitions.has_flux_fixture, session.items)):
            self._note_use()

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_setupnodes(self) -> None:
        """Spare the local workers the scan."""
        os.environ[_SCANNED] = str(self._config.rootpath)

    @pytest.hookimpl(wrapper=True)
    def pytest_sessionstart(self) -> Generator[None, object, object]:
        """The workers start during this hook."""
        try:
            return (yield)
        finally:
            os.environ.pop(_SCANNED, None)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_setup(self) -> Generator[None]:
        """Begin an attempt. A plugin may rerun the test that has failed, and that attempt must fail too."""
        self._has_failed_attempt = False
        return (yield)

    def pytest_flux_before_setup(self) -> None:
        """Fail the test, because pytest looks for a reason to stop only after a test."""
        if self._is_used:
            self._stop()

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_after_start(self) -> None:
        """Notice the first instance of any kind."""
        self._note_use()
        self._stop()

    def _note_use(self) -> None:
        from pytest_flux.plugin.features.isolation import hidden_flux

        self._is_used = True
        # A conftest may have turned the isolation off. If not, hooks, teardowns and exit handlers are yet to run.
        if options.value_of(self._config, "isolate") and not state_of(self._config).is_isolated:
            hidden_flux.hide(self._config, with_namespace=False)

    def _stop(self) -> None:
        # A second failure could come while pytest makes a report.
        if self._has_failed_attempt or not options.value_of(self._config, "isolate"):
            return
        self._has_failed_attempt = True
        reason = (
            "flux: this suite uses pytest-flux, but that showed too late to hide your own instance at "
            f"{users_flux.default_uri(self._config)} from it; set flux_isolate = true in the ini file, or "
            "flux_isolate = false if the tests may reach your real jobs"
        )
        if self._session is not None:
            pytest_private.stop_after_test(self._session, reason)
        pytest.fail(reason, pytrace=False)
