"""The state that every session records. ``current.py`` reads that state."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

import pytest

from pytest_flux._safeguards import IS_SUPPORTED

if TYPE_CHECKING:
    from pytest_flux.findings import Finding

if IS_SUPPORTED:
    import posix


class State:
    """What our hooks record in every session, because a test may need Flux at any moment."""

    is_active = is_called = is_teardown = False
    is_isolated = False
    """Whether ``flux_isolate`` is in effect."""
    is_repeated = False
    """Whether a feature runs the current test many times, each time with new instances."""
    is_hidden = False
    """Whether the reports of the current run will be dropped, because another run replaces it."""
    started = 0.0
    """When the current run of a test started, in seconds since the epoch."""
    surroundings: object = None
    """The environment and the working directory at that moment."""
    start_of_test: int | None = None
    """See ``instances/start_of_test.py``."""
    called_at: float | None = None
    """``elapsed()`` at the call of the test function."""
    executable: str | None = None
    """``sys.executable`` before the first test. By then, conftests have repaired it, and no test has patched it."""
    item: pytest.Item | None = None
    next_item: pytest.Item | None = None
    thread = 0
    """The native id of the thread that runs the test."""
    terminal: int | None = None
    timer: tuple[pytest.Item, Any, float] | None = None
    """The test, the settings and the deadline of pytest-timeout's running timer."""

    def __init__(self) -> None:
        # Tests patch os, not posix. Using unpatched.os would make every run build the copies.
        self.process = posix.getpid()
        self.home = posix.environ.get(b"HOME")
        self.search_path = posix.environ.get(b"PATH", b"")
        # See users_flux.py. The second variable is set on a guest's simulated login node.
        self.inherited_uri, self.inherited_system_uri, self.slurm_job = (
            posix.environ.get(name, b"").decode(errors="surrogateescape")
            for name in (b"FLUX_URI", b"PYTEST_FLUX_SYSTEM_URI", b"SLURM_JOB_ID")
        )
        # The fixtures that are being set up, the innermost last.
        self.requests: list[pytest.FixtureRequest] = []
        self.definitions: WeakKeyDictionary[pytest.FixtureRequest, pytest.FixtureDef[object]] = WeakKeyDictionary()
        self.findings: dict[tuple[str, str], Finding] = {}
        # The facts that the current test has reported while all its instances were pedantic.
        self.pedantic_facts: set[str] = set()

    def keep_terminal(self, config: pytest.Config) -> None:
        """Copy stderr before tests capture it, as pytest's faulthandler plugin does."""
        if config.getoption("capture", "no") != "no":
            with suppress(OSError):
                self.terminal = terminal = posix.dup(2)
                config.add_cleanup(lambda: posix.close(terminal))

    def print_now(self, text: str) -> None:
        """Write past pytest's capture, for text that cannot wait for the test's report."""
        from pytest_flux.system.pipes import NoSigpipe

        with NoSigpipe(), suppress(OSError):
            posix.write(2 if self.terminal is None else self.terminal, f"\n{text}\n".encode(errors="replace"))


_STATE: pytest.StashKey[State] = pytest.StashKey()


def state_of(config: pytest.Config) -> State:
    """The state of a session. It is created on first use."""
    return config.stash.get(_STATE, None) or config.stash.setdefault(_STATE, State())


def may_have_flux() -> bool:
    """Whether ``find_engine`` has anything to examine. This saves importing the launcher in most runs."""
    # os.environ stores its data in posix.environ. Using unpatched.os would make every run build the copies.
    environ = posix.environ
    if b"PATH" not in environ or b"FLUX_EXEC_PATH" in environ or b"FLUX_EXEC_PATH_PREPEND" in environ:
        return True
    return any(posix.access(directory + b"/flux", posix.X_OK) for directory in environ[b"PATH"].split(b":"))


def may_reach_flux(config: pytest.Config) -> bool:
    """Whether ``users_flux.py`` has anything to examine."""
    state = state_of(config)
    # A worker of pytest-xdist does not see the socket that its controller has covered.
    if state.inherited_uri or state.inherited_system_uri or b"PYTEST_FLUX_COVERED" in posix.environ:
        return True
    return posix.access("/run/flux/local", posix.F_OK) or may_have_flux()


def elapsed() -> float:
    """The real time since an arbitrary moment, in seconds. It needs no import, and tests do not patch it."""
    return posix.times().elapsed
