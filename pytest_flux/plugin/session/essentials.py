"""The markers, and the state that every session records. ``current.py`` reads that state."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

import pytest

from pytest_flux._safeguards import IS_SUPPORTED
from pytest_flux.plugin.hooks import *  # noqa: F403 - earlier releases defined them here

if TYPE_CHECKING:
    from collections.abc import Callable

    from pytest_flux.findings import Finding

if IS_SUPPORTED:
    import posix

MARKER = (
    "flux(size=, broker=, personality=, scheduler=, pedantic=, role=, cluster=, recovery=, start_mode=,"
    " exit_timeout=, exit_mode=, pmi_clique=, broker_opts=, wrap=, timeout=, rundir=, statedir=, attrs=, conf=,"
    " hosts=, clock=, sandbox=, fresh=, stall_timeout=):"
    " configure flux_instance; a list parametrizes the test"
)
FAULTS_MARKER = (
    "flux_faults(drain(rank=1, at='3m'), ..., kinds=[]): faults to inject while the test runs, and the kinds of"
    " faults that --flux-bad-days may inject"
)


class State:
    """What our hooks record in every session, because a test may need Flux at any moment."""

    is_active = is_called = is_teardown = False
    # plugin/features/fallback/ sets these: the function that replaces the current run, and whether that is running.
    rerun: Callable[[pytest.Item | None], None] | None = None
    is_fallback = False
    item: pytest.Item | None = None
    next_item: pytest.Item | None = None
    terminal: int | None = None

    def __init__(self) -> None:
        # Tests patch os, not posix. Using unpatched.os would make every run build the copies.
        self.process = posix.getpid()
        # The fixtures that are being set up, the innermost last.
        self.requests: list[pytest.FixtureRequest] = []
        self.definitions: WeakKeyDictionary[pytest.FixtureRequest, pytest.FixtureDef[object]] = WeakKeyDictionary()
        self.findings: dict[tuple[str, str], Finding] = {}

    def keep_terminal(self, config: pytest.Config) -> None:
        """Copy stderr before tests capture it, as pytest's faulthandler plugin does."""
        if config.getoption("capture", "no") != "no":
            with suppress(OSError):
                self.terminal = terminal = posix.dup(2)
                config.add_cleanup(lambda: posix.close(terminal))

    def print_now(self, text: str) -> None:
        """Write past pytest's capture, for text that cannot wait for the test's report."""
        with suppress(OSError):
            posix.write(2 if self.terminal is None else self.terminal, f"\n{text}\n".encode(errors="replace"))


_STATE: pytest.StashKey[State] = pytest.StashKey()


def state_of(config: pytest.Config) -> State:
    """The state of a session. It is created on first use."""
    return config.stash.get(_STATE, None) or config.stash.setdefault(_STATE, State())
