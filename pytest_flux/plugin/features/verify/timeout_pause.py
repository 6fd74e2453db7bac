"""Keep work that is not part of a test from counting against its pytest-timeout limit."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from pytest_flux.system.unpatched import time

_SHORTEST = 0.1
"""A timeout of 0 would turn the timer off."""


class TimeoutPause:
    """A plugin that follows pytest-timeout's timer through its hooks. Without that plugin, it does nothing."""

    def __init__(self) -> None:
        self._timer: tuple[pytest.Item, Any, float] | None = None

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self, item: pytest.Item, settings: Any) -> None:  # noqa: ANN401 - it has no types
        """Note the deadline."""
        self._timer = item, settings, time.monotonic() + settings.timeout

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_cancel_timer(self) -> None:
        """Forget the deadline."""
        self._timer = None

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the timer, and then restart it with the time that was left."""
        if self._timer is None:
            yield
            return
        item, settings, deadline = self._timer
        left = deadline - time.monotonic()
        item.config.hook.pytest_timeout_cancel_timer(item=item)
        try:
            yield
        finally:
            # A timer that has expired must not fire again during the teardown.
            if left > 0:
                settings = settings._replace(timeout=max(round(left, 1), _SHORTEST))
                item.config.hook.pytest_timeout_set_timer(item=item, settings=settings)
