"""Keep a wide fixture that is set up late from adopting the work of the test.

pytest usually sets up wide fixtures first, so whatever is in an instance afterwards is theirs. But
``getfixturevalue()`` and pytest-asyncio also set them up in the middle of a test, and most of those have nothing to
do with Flux. So we look at the instance before such a setup too.

A fixture that depends on the instance always adopts its state: it may have repeated a change of the test, such as
stopping a queue, which no comparison shows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.plugin.session import definitions, pytest_private
from pytest_flux.plugin.session.state import state_of

if TYPE_CHECKING:
    import pytest

    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.instances.sharing.state import State

_TIMEOUT = 10.0


def is_late(config: pytest.Config) -> bool:
    """Whether the test, its own fixtures or an unfinished wide fixture may already have used an instance."""
    state = state_of(config)
    if state.item is None:
        return False
    if state.requests or state.is_called or state.is_teardown:
        return True
    declared = pytest_private.fixture_definitions(state.item)
    return any(each.scope == "function" and pytest_private.is_set_up(state.item, each) for each in declared)


def depends_on(request: pytest.FixtureRequest, pooled: PooledInstance) -> bool:
    """Whether a fixture has requested an instance. `WideFixtures` turns ``getfixturevalue()`` into an argument."""
    state = state_of(request.config)
    assert state.item is not None
    arguments = pytest_private.arguments_of(state.definitions[request])
    return pooled.fixture in definitions.with_dependencies(state.item, arguments)


class Snapshot:
    """An instance before the setup of a late fixture. ``state`` is None if it is unknown."""

    def __init__(self, pooled: PooledInstance) -> None:
        self._lifecycle = pooled.instance.lifecycle
        self._submissions = self._read_submissions()
        self.state: State | None = None
        if pooled.baseline is not None and not self._lifecycle.run.ends.suspended:
            # The test may have done anything to the instance.
            with suppress(Exception):
                self.state = pooled.baseline.ask()

    def has_same_submissions(self) -> bool:
        """Whether it is certain that no job has been submitted or rejected since the snapshot."""
        return self._submissions is not None and self._submissions == self._read_submissions()

    def _read_submissions(self) -> object:
        history = self._lifecycle.history
        with suppress(Exception), history.answering_within(_TIMEOUT):
            if self._lifecycle.is_running and not self._lifecycle.is_suspended:
                return history, set(history.ids()), history.rejections()
        return None
