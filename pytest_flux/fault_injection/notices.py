"""Tell the user about planned faults that never happened.

This module imports nothing of ours, so that the plugin can use it in every run.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable

listeners: list[Callable[[str], None]] = []
"""The last listener receives the notices. The plugin adds one while a test runs, for its terminal summary."""


def notify(text: str) -> None:
    """Pass a notice to the plugin or, outside a test, issue it as a warning."""
    if listeners:
        listeners[-1](text)
    else:
        warnings.warn(text, stacklevel=2)
