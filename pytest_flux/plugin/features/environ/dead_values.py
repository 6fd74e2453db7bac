"""Keep the variables of a finished ``environ()`` block, stand-in or ``follow()`` away from later tests.

``monkeypatch`` saves the value that a variable has inside the block, and may restore it after the block has ended.
So after the teardown of each fixture, we undo our finished changes once more, the newest first. Other changes are the
user's own.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import takewhile

import pytest

from pytest_flux.environment import environ_changes
from pytest_flux.environment.ownership.rule import variable_of
from pytest_flux.instance import environ_blocks
from pytest_flux.plugin import activation
from pytest_flux.system.unpatched import os


@pytest.hookimpl(tryfirst=True)
def pytest_flux_after_start(config: pytest.Config) -> None:
    """Start to record changes, before the test enters the instance."""
    if not activation.find(config, DeadValues):
        activation.register(config, DeadValues())


def keep_present(config: pytest.Config) -> None:
    """Accept the values that the end of a block has restored, even if a finished block has had them too."""
    if values := activation.find(config, DeadValues):
        values.spare_present()


class DeadValues:
    """The plugin that keeps the changes until the teardown after their end."""

    def __init__(self) -> None:
        # Each change, with a function that tells whether its author has undone it.
        self._changes: dict[environ_changes.Change, Callable[[], bool]] = {}
        self._last_before: Mapping[str, str] = {}
        # The environment before the current test. The first test is already running, and may have patched it.
        self._unpatched: dict[str, str] | None = None

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_before_setup(self) -> None:
        """Save the environment before any fixture of the test can patch it."""
        self._unpatched = dict(os.environ)

    def pytest_flux_environ_changed(
        self, read_before: Callable[[], Mapping[str, str]], is_over: Callable[[], bool]
    ) -> None:
        """Keep a change, except for values that the test started with: those are right when they come back."""
        before = read_before()
        # When the new change ends, it restores these values, which the test may have set itself.
        if before != self._last_before:
            self._last_before = before
            for earlier in self._finished():
                earlier.spare(before.get)
        change = environ_changes.Change(before, dict(os.environ))
        change.spare(self._original)
        self._changes[change] = is_over

    def _original(self, name: str) -> str | None:
        return (variable_of(os.getpid(), name) or None) if self._unpatched is None else self._unpatched.get(name)

    def pytest_flux_after_wide_fixture(self) -> None:
        """The values of a wide fixture outlast the test, so they count as unpatched."""
        self.spare_present()
        self._unpatched = dict(os.environ)

    def spare_present(self) -> None:
        """Spare the values that a wide fixture or a test sets itself, as with ``os.environ.update(instance.env)``."""
        for change in self._finished():
            change.spare(os.environ.get)

    pytest_runtest_teardown = spare_present

    def pytest_fixture_post_finalizer(self, request: pytest.FixtureRequest) -> None:
        """Let the teardown of an earlier fixture find the environment that it has left."""
        if request.scope == "function":
            self._undo_finished()

    def _undo_finished(self) -> None:
        # Other threads must not see the steps in between.
        values: dict[str, str | None] = {}
        for change in self._finished():
            values |= {name: change.undone(name, values.get(name, os.environ.get(name))) for name in change.original}
        environ_blocks.assign(values)

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_after_teardown(self) -> None:
        """Remove the values that have come back."""
        self._undo_finished()
        self._changes = {change: is_over for change, is_over in self._changes.copy().items() if not is_over()}

    def _finished(self) -> list[environ_changes.Change]:
        """The changes since the last one that is still in effect, which may have the same values as earlier ones."""
        changes = self._changes.copy()
        return list(takewhile(lambda change: changes[change](), reversed(changes)))
