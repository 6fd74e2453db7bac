"""Keep work that is not part of a test from counting against its pytest-timeout limit."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pytest_flux.feature_support import waiting
from pytest_flux.plugin.session.state import elapsed, state_of
from pytest_flux.system.unpatched import signal


@contextmanager
def paused_timeout(config: pytest.Config) -> Iterator[None]:
    """Stop the timer, and then restart it with the time that was left.

    In another thread, do nothing: the test goes on meanwhile, and only the main thread may handle signals.
    """
    timer = state_of(config).timer
    if timer is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    item, settings, deadline = timer
    if settings.method == "signal":
        # This keeps the handler, whose message names the test's own limit.
        remaining = signal.setitimer(signal.ITIMER_REAL, 0)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *remaining)
        return
    left = deadline - elapsed()
    with waiting.real_time:
        config.hook.pytest_timeout_cancel_timer(item=item)
    try:
        yield
    finally:
        # A timer that has expired must not fire again during the teardown.
        if left > 0:
            with waiting.real_time:
                config.hook.pytest_timeout_set_timer(item=item, settings=settings._replace(timeout=left))
