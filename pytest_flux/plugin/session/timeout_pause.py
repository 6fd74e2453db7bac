"""Keep work that is not part of a test from counting against its pytest-timeout limit."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pytest_flux.client import waiting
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
    if _is_threading_mocked():
        # pytest-timeout would make its new timer from the test's mocks.
        yield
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


def _is_threading_mocked() -> bool:
    used = [threading.Thread, threading.Timer, threading.Event, threading.Condition]
    used += [getattr(threading.Timer, name, object) for name in ("start", "cancel", "join")]
    # follow() has replacements of its own.
    origins = {str(getattr(each, "__module__", "")).partition(".")[0] for each in used}
    return any(hasattr(each, "mock_calls") for each in used) or not origins <= {"threading", "pytest_flux"}
