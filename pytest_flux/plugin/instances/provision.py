"""Decide how a fixture gets its instance. ``docs/architecture/test.rst`` shows the result as a table.

The decision depends only on its arguments. ``fixture_setup.py`` collects them, and carries it out.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.plugin.instances.sharing.idleness import names_paths

if TYPE_CHECKING:
    from pytest_flux.instance.settings import Settings

DETACH = "leave out --flux-uri and --flux-attach"
_DIRECTORIES = ("rundir", "statedir")


class InstanceSource(Enum):
    """Where an instance comes from."""

    PRIVATE = "private"
    """This process starts it for one test."""
    REUSED = "reused"
    """This process starts it for the scope of the fixture, unless it has a warm one with the same settings."""
    NEW = "new"
    """This process starts it for the wide fixture that has called ``flux_instance_factory``."""
    SHARED = "shared"
    """The workers of pytest-xdist use it at the same time."""
    KEPT = "kept"
    """It outlives the run, for ``--flux-keep-alive``."""
    ATTACHED = "attached"
    """It is the user's own. The test is skipped if it turns out to have other settings."""


class Demand(NamedTuple):
    """What the test and the fixture ask for, apart from the settings."""

    is_wide: bool = False
    """Whether the fixture outlives a test."""
    is_fresh: bool = False
    """Whether the test wants an instance for itself."""
    is_harmful: bool = False
    """Whether that is because of the test's own ``statedir``, ``recovery`` or ``start_mode``."""
    is_shared: bool = False
    is_of_factory: bool = False


class Circumstances(NamedTuple):
    """The circumstances of the run."""

    uri: str | None = None
    """The address from ``--flux-uri`` or ``--flux-attach``."""
    can_share: bool = False
    """Whether this is a worker of pytest-xdist that can share instances with the others."""
    keeps_alive: bool = False
    is_repeated: bool = False
    """Whether the test runs on many bad days."""


class Provision(NamedTuple):
    """How a fixture gets its instance, and for how long."""

    source: InstanceSource
    is_for_one_test: bool
    stays_warm: bool
    """Whether the instance waits in the pool while tests with other settings run."""


class Skip(NamedTuple):
    """Why a fixture cannot have an instance."""

    reason: str
    remedy: str


def decide(settings: Settings, demand: Demand, run: Circumstances) -> Provision | Skip:
    """Decide how a fixture gets an instance with these settings."""
    if not settings.restore and demand.is_wide and run.is_repeated:
        reason = "restore=False keeps one instance, but each bad day needs a new instance"
        return Skip(reason, "leave out --flux-bad-days")
    if settings.sandbox and run.uri is not None:
        return Skip(f"sandbox={settings.sandbox!r} was requested, but the instance at {run.uri} has none", DETACH)

    needs_own = _needs_own(settings, demand, run)
    is_for_one_test = needs_own or not demand.is_wide
    source = _external_source(settings, demand, run, needs_own=needs_own)
    if is_for_one_test:
        return Provision(source or InstanceSource.PRIVATE, is_for_one_test=True, stays_warm=False)
    if demand.is_of_factory:
        return Provision(InstanceSource.NEW, is_for_one_test=False, stays_warm=False)
    source = source or InstanceSource.REUSED
    # Others use a shared or attached instance too, and a path that the user has chosen must be free after a teardown.
    can_wait = source in (InstanceSource.REUSED, InstanceSource.KEPT) and not names_paths(settings)
    return Provision(source, is_for_one_test=False, stays_warm=can_wait or not settings.restore)


def _needs_own(settings: Settings, demand: Demand, run: Circumstances) -> bool:
    """Whether the test should have an instance that no other test uses, whatever the scope of the fixture."""
    if demand.is_fresh:
        return True
    if not settings.restore:
        return False
    # Each test gets an empty sandbox, and a clock that no other test has moved.
    has_shared_clock = demand.is_shared and settings.clock is not None and run.uri is None
    return bool(settings.sandbox) or has_shared_clock


def _external_source(
    settings: Settings, demand: Demand, run: Circumstances, *, needs_own: bool
) -> InstanceSource | None:
    """The source of an instance that another process or run may have started; None if this process starts it."""
    # The factory promises a new instance, and a sandbox has the temporary directories of this process.
    if demand.is_of_factory or settings.sandbox:
        return None
    if run.uri is not None:
        return InstanceSource.ATTACHED
    if demand.is_shared and run.can_share and not needs_own and settings.clock is None:
        return InstanceSource.SHARED
    if not run.keeps_alive or not settings.restore:
        return None
    if not needs_own:
        return InstanceSource.KEPT
    # A private instance could not start in a directory in which the kept instance of the other tests is running.
    if _occupies_directory(settings) and not demand.is_harmful:
        return InstanceSource.KEPT
    return None


def _occupies_directory(settings: Settings) -> bool:
    """Whether the settings name a directory that only one running instance can have."""
    options = str(settings.broker_opts)
    return any(getattr(settings, name) or settings.attrs.get(name) or f"{name}=" in options for name in _DIRECTORIES)
