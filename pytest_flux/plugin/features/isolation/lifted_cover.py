"""Stop the run if the cover on the socket of the system instance is gone.

When that instance stops, systemd removes ``/run/flux``, and with it our mount. The next one creates a directory that
we cannot cover, because the process has given up its rights.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack

import pytest

from pytest_flux.environment import dead_uri
from pytest_flux.instance import environ_blocks
from pytest_flux.plugin.session import pytest_private, users_flux
from pytest_flux.system.unpatched import os

__tracebackhide__ = True

_until_exit = ExitStack()
"""Never closed: exit handlers and a program that has called ``pytest.main()`` are in the same namespace."""


class LiftedCover:
    """The plugin that watches the covers on these directories."""

    def __init__(self, config: pytest.Config, directories: list[str]) -> None:
        self._config = config
        self._directories = directories
        self._reason = ""
        self._has_failed = False

    def _check(self) -> None:
        """Make FLUX_URI dead before any more code of the suite runs. A patch may have removed it again."""
        if self._reason:
            environ_blocks.hide_again()
        elif lifted := [directory for directory in self._directories if not os.path.ismount(directory)]:
            _until_exit.enter_context(environ_blocks.hiding(self._leads_to_user, dead_uri.UNCOVERED))
            self._reason = (
                f"flux: {lifted[0]} was removed, as when the system instance restarts, so that instance is no longer "
                "hidden from the tests; run pytest again"
            )

    def _leads_to_user(self, uri: str | None) -> bool:
        if not uri or uri == users_flux.inherited_uri(self._config):
            return True
        return users_flux.directory_of(uri) in self._directories

    def _stop(self, item: pytest.Item) -> None:
        self._has_failed = True
        pytest_private.stop_after_test(item.session, self._reason)
        pytest.fail(self._reason, pytrace=False)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_setup(self) -> Generator[None, object, object]:
        """Check before the hooks of conftests."""
        self._check()
        self._has_failed = False
        return (yield)

    @pytest.hookimpl(trylast=True)
    def pytest_flux_before_setup(self, item: pytest.Item) -> None:
        """Fail each further test: a worker of pytest-xdist may have received several."""
        if self._reason and not self._has_failed:
            self._stop(item)

    def pytest_flux_before_call(self, item: pytest.Item) -> None:
        """The setup may have taken long."""
        self._check()
        if self._reason:
            self._stop(item)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> Generator[None, object, object]:
        """Let the teardown finish, with the dead address."""
        self._check()
        result = yield
        if self._reason and not self._has_failed:
            self._stop(item)
        return result

    @pytest.hookimpl(trylast=True)
    def pytest_fixture_post_finalizer(self) -> None:
        """Check before the teardown of the next fixture."""
        self._check()

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_sessionfinish(self) -> Generator[None, object, object]:
        """Check before the last teardowns and hooks. The controller of pytest-xdist has run no test."""
        self._check()
        return (yield)
