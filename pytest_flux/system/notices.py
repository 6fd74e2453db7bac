"""Notices for pytest's terminal summary, from code that does not import pytest."""

from __future__ import annotations

import sys
from collections.abc import Callable

listeners: list[Callable[[str, str], None]] = []
"""The last listener receives the notices. The plugin adds one for each pytest run."""
start_listeners: list[Callable[..., None]] = []
if "pytest" in sys.modules:
    from pytest_flux._safeguards import listeners, start_listeners

sources: list[Callable[[], None]] = []
"""The plugin calls these at the end of each test, so that they can send the notices that they have not sent yet."""


def notify(section: str, text: str) -> None:
    """List ``text`` with the current test, in a section of ``plugin/summary.py``. Ignored outside pytest."""
    if listeners:
        listeners[-1](section, text)


def notify_start(instance: object) -> None:
    """Let the plugin watch the tests that use an instance (``plugin/stuck/``). Ignored outside pytest."""
    if start_listeners:
        start_listeners[-1](instance)
