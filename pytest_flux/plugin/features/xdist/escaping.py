"""Keep a report that cannot be encoded from ending the run.

Our own sections are escaped already, but any exception or property may quote a file name that is not UTF-8.
"""

from __future__ import annotations

from collections.abc import Generator

import pytest

from pytest_flux.protocol.escaping import escape_within


@pytest.hookimpl(wrapper=True)
def pytest_report_to_serializable(config: pytest.Config) -> Generator[None, object, object]:
    """Escape the strings that a worker sends to the controller."""
    data = yield
    return escape_within(data) if hasattr(config, "workerinput") else data
