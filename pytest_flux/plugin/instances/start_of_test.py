"""The start of a test, which separates the user's files from those of the test.

A test starts when it gets its first instance or when its function is called, whichever is earlier. The files that
wide fixtures have created until the call always predate it, because later tests need them too.
"""

from __future__ import annotations

import pytest

from pytest_flux.instance.file_protection import mark_moment
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.state import elapsed, state_of
from pytest_flux.system.unpatched import time

_INACCURACY = 20_000_000
"""In nanoseconds. ``elapsed()`` and the stamps of files each advance in steps of up to 10 ms."""


def find_start(config: pytest.Config) -> int:
    """The start of the current test in nanoseconds since the epoch. If it has none yet, it starts now.

    Outside tests and in wide fixtures, this is the present time.
    """
    state = state_of(config)
    if state.item is None:
        return mark_moment()
    if state.start_of_test is None:
        if state.called_at is None:
            state.start_of_test = mark_moment()
        else:
            state.start_of_test = time.time_ns() - int((elapsed() - state.called_at) * 1e9) - _INACCURACY
    if current.is_in_wide_fixture(config):
        return mark_moment()
    return state.start_of_test


def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """A test that already has a wide instance starts after its last wide fixture."""
    state = state_of(request.config)
    if state.start_of_test is not None and state.called_at is None:
        state.start_of_test = mark_moment()
