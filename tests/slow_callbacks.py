"""A pytest plugin that fails a test in which a callback of a broker used too much processor time.

Brokers do everything in one thread: what one callback does, all clients wait for. See ``on_slow`` of
``pytest_flux.reactor.reactor``. Time on the clock would say more about the machine.
"""

from __future__ import annotations

import compileall
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol.duration import parse_duration
from tests.capabilities import lacks

LIMIT = 2.0
"""Seconds. On processors that are shared with other programs, processor time passes up to five times as fast, and the
first request for 131,072 nodes that do not exist takes 0.3 s on a quiet one: they are made then."""


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        # A callback that is the first to import a module would compile it.
        compileall.compile_dir(os.path.dirname(pytest_flux.__file__), quiet=2)


@pytest.fixture(scope="session", autouse=True)
def slow_callbacks(private_tmpdir: str, request: pytest.FixtureRequest) -> Iterator[Path]:
    """The file to which brokers add slow callbacks."""
    path = Path(private_tmpdir, "slow-callbacks")
    with pytest.MonkeyPatch.context() as patch:
        # While lines are counted, everything takes three times as long.
        if not request.config.getoption("cov_source", None) and not lacks("exact processor time"):
            patch.setenv("PYTEST_FLUX_WATCH", str(path))
        yield path


@pytest.fixture(autouse=True)
def no_slow_callbacks(slow_callbacks: Path) -> Iterator[None]:
    """Fail the test if a callback was slow."""
    yield
    if slow_callbacks.exists():
        lines = slow_callbacks.read_text().splitlines()
        slow_callbacks.unlink()
        slow = [line for line in lines if parse_duration(line.rpartition(" ")[2]) > LIMIT]
        if slow:
            pytest.fail("\n  ".join(["slow callbacks:", *slow]), pytrace=False)
