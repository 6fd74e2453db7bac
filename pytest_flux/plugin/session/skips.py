"""Our own skips. The terminal summary counts them, and says how to get the tests to run."""

from __future__ import annotations

from typing import NoReturn

import pytest

USE_EMBEDDED = "use --flux-broker=embedded, or broker='embedded' in the marker"

remedies: dict[str, str] = {}
"""The remedy for each reason. pytest repeats the skip of a wide fixture for each of its tests."""


def skip(reason: str, remedy: str) -> NoReturn:
    """Skip the current test, and count it in the summary."""
    __tracebackhide__ = True
    remedies[reason] = remedy
    pytest.skip(reason)
