"""A site with two queues, and a user with the banks "lab" and "physics"."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

import pytest_flux

SITE = Path(__file__).with_name("site.toml")
BANKS = Path(__file__).with_name("banks.json")


@pytest.fixture
def start(tmp_path):
    """Start the site with a manual clock. ``banks`` is the text of a file that replaces the user's banks."""
    with contextlib.ExitStack() as stack:

        def start(banks=None, **settings):
            if banks is not None:
                (tmp_path / "banks").write_text(banks)
            cluster = (SITE, BANKS if banks is None else tmp_path / "banks")
            settings = {"broker": "embedded", "clock": "manual", "cluster": cluster, **settings}
            return stack.enter_context(pytest_flux.start(**settings))

        yield start
