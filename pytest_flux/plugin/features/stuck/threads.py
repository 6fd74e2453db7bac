"""Find the threads that stalled tests have started, so that these cannot keep pytest from exiting."""

from __future__ import annotations

import threading

import pytest

from pytest_flux.plugin.features.stuck.forced_exit import guard_exit
from pytest_flux.plugin.session.caller import is_pytest_the_program


class StalledThreads:
    """A thread belongs to a test if it has appeared after the test's fixtures of wider scope."""

    def __init__(self) -> None:
        self._item: pytest.Item | None = None
        self._earlier: set[threading.Thread] = set()
        self._is_in_wide_fixture = self._has_stalled = False
        self._owners: dict[threading.Thread, pytest.Item] = {}

    def note_step(self, item: pytest.Item, *, is_wide_fixture: bool) -> None:
        """Called when a phase or the setup of a fixture starts."""
        if item is not self._item or (self._is_in_wide_fixture and not self._has_stalled):
            self._item, self._earlier, self._has_stalled = item, set(threading.enumerate()), False
        self._is_in_wide_fixture = is_wide_fixture

    def note_end(self, *, has_stalled: bool) -> None:
        """Called when a phase has ended."""
        self._has_stalled |= has_stalled
        if self._has_stalled and self._item is not None:
            self._owners |= dict.fromkeys(set(threading.enumerate()) - self._earlier, self._item)

    def guard_exit(self) -> None:
        """Called at the end of the session. The exit of a program that has called ``pytest.main()`` is not ours."""
        owners = {thread: item for thread, item in self._owners.items() if thread.is_alive()}
        if owners and is_pytest_the_program():
            guard_exit(owners)
