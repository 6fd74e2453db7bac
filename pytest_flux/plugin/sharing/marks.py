"""Which test or fixture a new program belongs to, and when the program must end (``instance/started_by.py``)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.instance.started_by import VARIABLE, Mark
from pytest_flux.plugin.current import current_request
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    import pytest


class Marks:
    """A mark for each fixture of wide scope, and one for the current test together with its other fixtures."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        # The key None stands for the test.
        self._marks: dict[pytest.FixtureRequest | None, Mark] = {}
        self._expired: list[Mark] = []

    def current(self) -> str:
        """The mark for a program that starts now."""
        return self._value_for(current_request(self._config))

    def _value_for(self, request: pytest.FixtureRequest | None) -> str:
        owner = None if request is None or request.scope == "function" else request
        if owner not in self._marks:
            self._marks[owner] = Mark()
            if owner is not None:
                owner.addfinalizer(lambda: self.expire(owner))
        return self._marks[owner].value

    def switch_to(self, request: pytest.FixtureRequest | None) -> None:
        """Update ``os.environ`` inside a block of ``environ()`` that spans several fixtures or tests."""
        # Leave the mark of another pytest, whose test has started this one.
        if os.environ.get(VARIABLE, "").startswith(f"{os.getpid()}-"):
            os.environ[VARIABLE] = self._value_for(request)

    def expire(self, owner: pytest.FixtureRequest | None) -> None:
        """Record that a fixture, or the test, has been torn down."""
        if owner in self._marks:
            self._expired.append(self._marks.pop(owner))

    def end_expired(self) -> None:
        """End the programs of expired marks. Stop or restore instances first, so that Flux itself ends its jobs."""
        while self._expired:
            self._expired[-1].end_processes()
            self._expired.pop()

    def close(self) -> None:
        """End all programs."""
        for owner in list(self._marks):
            self.expire(owner)
        self.end_expired()
