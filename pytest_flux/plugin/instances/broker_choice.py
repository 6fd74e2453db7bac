"""Choose the broker of an instance, and skip the test if no broker can serve it.

A path, ``system`` and ``embedded`` are obeyed, and the hook ``pytest_flux_engine`` translates other names. ``auto``
means the installed Flux, unless the instance has fake nodes, a marker, a filter or a feature asks for the embedded
broker, or that Flux cannot provide the settings. ``flux-start`` shares the last rule, which is in
``launcher/requirements.py``.

The choice is final. Running a test again on another broker would let the second run see the memory and files of the
first, and pass for that reason.

The filters ``error:command-failed`` and ``error:request-failed`` ask for the embedded broker unless
``ignore:not-examined`` is given too. We cannot foresee these calls, which fail on real brokers: ``rejections``, a
stand-in for a path, ``faults.add()`` with a fault that needs embedded brokers, ``other_users`` unless the brokers are
configured for it, and the restart of a broker without ``personality="system"``.
"""

from __future__ import annotations

import contextlib
import dataclasses
import errno
from collections.abc import Iterator

import pytest

from pytest_flux.client.hints import nearest
from pytest_flux.environment.environ_changes import outside_blocks
from pytest_flux.findings.codes import ERROR, MISTAKE, OF_CALLS
from pytest_flux.instance.preparation import with_capable_broker
from pytest_flux.instance.settings import Settings, SettingsError, describe
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.requirements import unmet_requirement
from pytest_flux.launcher.role import BESIDE_SYSTEM
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.plugin.session.skips import USE_EMBEDDED, skip
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.plugin.verdict import filters
from pytest_flux.system.unpatched import os, shutil

__tracebackhide__ = is_plain
_NAMED_ENGINES = ("auto", "system", "embedded")
_IS_PREFERRED = pytest.StashKey[bool]()
"""Whether a block of :func:`preferring_embedded` is open."""


def settle(settings: Settings, nodeid: str, config: pytest.Config, *, item: pytest.Item | None = None) -> Settings:
    """Let hooks change the settings, and choose the engine for ``item`` or the current test. Raises UsageError."""
    changed = config.hook.pytest_flux_settings(config=config, settings=settings, nodeid=nodeid)
    if changed is not None and not isinstance(changed, Settings):
        raise pytest.UsageError(
            f"flux: the hook pytest_flux_settings returned {changed!r}; expected Settings or None"
        )
    settings = with_preference(with_engine(changed or settings, config), config, item)
    return with_capable_broker(settings)


def _embedded_if_auto(settings: Settings) -> Settings:
    return dataclasses.replace(settings, broker="embedded") if settings.broker == "auto" else settings


def with_preference(settings: Settings, config: pytest.Config, item: pytest.Item | None = None) -> Settings:
    """Apply the reasons to prefer the embedded broker to a fixture of ``item``, or of the current test."""
    if _is_preferred(settings, config) or _is_marked(settings, config, item):
        return _embedded_if_auto(settings)
    # An instance with restore=False must stay, so only the filters of the run count for it.
    state = state_of(config)
    item = (item or state.item) if settings.restore or state.is_called else None
    return _embedded_if_auto(settings) if _is_filtered(settings, config, item) else settings


def for_start(settings: Settings, config: pytest.Config) -> Settings:
    """Apply :func:`preferring_embedded`, ``flux_embed_sites`` and filters to the settings of ``start()``."""
    # Unlike the marker's settings, its filters also apply to the instances that the test function starts.
    state = state_of(config)
    if _is_preferred(settings, config) or _is_filtered(settings, config, state.item if state.is_called else None):
        return _embedded_if_auto(settings)
    return settings


def _is_preferred(settings: Settings, config: pytest.Config) -> bool:
    """Whether the options of the run ask for the embedded broker."""
    if config.stash.get(_IS_PREFERRED, False):
        return True
    # Real brokers run no programs on fake nodes. A conftest may call start() before pytest has parsed all options.
    return settings.has_fake_nodes and bool(options.early_value(config, "embed_sites"))


def _is_filtered(settings: Settings, config: pytest.Config, item: pytest.Item | None) -> bool:
    """Whether filters rule out the real brokers that the settings would get, as these record no failed calls."""
    if settings.broker != "auto":
        return False
    kinds = filters.kinds_of(config, item)
    needs_record = any(kinds[code] == ERROR for code in OF_CALLS) and kinds["not-examined"] in (ERROR, MISTAKE)
    return needs_record and _gets_installed_flux(settings)


def _is_marked(settings: Settings, config: pytest.Config, item: pytest.Item | None) -> bool:
    """Whether a test's markers rule out the real brokers that the settings would get."""
    state = state_of(config)
    item = item or state.item
    # Markers do not apply to the instances that the test function starts. And one with restore=False must stay,
    # because another would lack what earlier tests have done.
    if item is None or state.is_called or not settings.restore:
        return False
    if not config.hook.pytest_flux_needs_embedded(item=item, settings=settings):
        return False
    # Other settings would make a wide fixture start again, so change them only if that changes the broker.
    return _gets_installed_flux(settings)


def _gets_installed_flux(settings: Settings) -> bool:
    """Whether ``broker="auto"`` stands for real brokers, unless there is a reason to prefer the embedded one."""
    with contextlib.suppress(LaunchError):
        is_auto = with_capable_broker(settings).broker == "auto"
        return is_auto and find_engine("auto", outside_blocks(), dry_run=True).kind != "embedded"
    return False


def has_passed_over_flux(settings: Settings, config: pytest.Config, item: pytest.Item) -> bool:
    """Whether ``flux_embed_sites`` has kept a test from an installed Flux that supports its settings."""
    if settings.broker != "embedded" or not settings.has_fake_nodes or not options.value_of(config, "embed_sites"):
        return False
    if options.value_of(config, "broker") != "auto" or "broker" in resolve_settings.marked(item):
        return False
    return _gets_installed_flux(dataclasses.replace(settings, broker="auto"))


@contextlib.contextmanager
def preferring_embedded(config: pytest.Config) -> Iterator[None]:
    """Let ``broker="auto"`` mean the embedded broker, for fixtures and for ``pytest_flux.start()``."""
    before = config.stash.get(_IS_PREFERRED, False)
    config.stash[_IS_PREFERRED] = True
    try:
        yield
    finally:
        config.stash[_IS_PREFERRED] = before


def is_engine_of_hook(broker: str) -> bool:
    """Whether only the hook ``pytest_flux_engine`` can tell what this value of ``broker`` means."""
    return broker not in _NAMED_ENGINES and "/" not in broker


def with_engine(settings: Settings, config: pytest.Config) -> Settings:
    """Replace the name of an engine by its path, if a hook provides the engine. Raises UsageError."""
    if not is_engine_of_hook(settings.broker):
        return settings
    path = config.hook.pytest_flux_engine(config=config, broker=settings.broker)
    if path is None:
        near = nearest(settings.broker, _NAMED_ENGINES)
        text = f"{near} Paths and names provided by the pytest_flux_engine hook are also accepted"
        raise pytest.UsageError(f"flux: broker={settings.broker!r}: {text}")
    return dataclasses.replace(settings, broker=path)


def with_broker_path(settings: Settings) -> Settings:
    """Name the broker by its path, if it exists, so that settings that mean the same compare equal."""
    try:
        return dataclasses.replace(
            settings, broker=find_engine(settings.broker, outside_blocks(), dry_run=True).broker
        )
    except LaunchError:
        return settings


def require_engine(config: pytest.Config, settings: Settings) -> None:
    """Skip a test whose engine is missing, and name the searched places. Fail it if the run requires the engine."""
    required = options.value_of(config, "require")
    if (
        settings.cluster
        or settings.conf
        or settings.scheduler
        or settings.clock
        or settings.sandbox
        or settings.role != "owner"
    ):
        _require_support(_spec_of(settings))
    if settings.broker != "system" and not (required and settings.broker == "auto"):
        return
    try:
        find_engine("system", outside_blocks(), dry_run=True)
        return
    except LaunchError as error:
        reason = f"no real Flux: {error}"
    if required:
        pytest.fail(f"{reason} (--flux-require={required})", pytrace=False)
    skip(reason, "put flux-core on PATH")


def _require_support(spec: LaunchSpec) -> None:
    """Skip a test whose settings the brokers would not honor."""
    # If there is no such broker, starting the instance reports it.
    with contextlib.suppress(LaunchError):
        engine = find_engine(spec.broker, outside_blocks(), dry_run=True)
        if reason := unmet_requirement(spec, engine, outside_blocks()):
            if BESIDE_SYSTEM in reason:
                skip(reason, f"use a machine without a system instance, or accept the risk with {BESIDE_SYSTEM}=1")
            skip(reason, "choose the other scheduler" if engine.kind == "embedded" else USE_EMBEDDED)


def _spec_of(settings: Settings) -> LaunchSpec:
    """The launch spec. A mistake in the files of ``cluster`` is a usage error."""
    try:
        return settings.spec()
    except SettingsError as error:
        raise resolve_settings.usage(error) from None


def check_start(settings: Settings, config: pytest.Config) -> None:
    """Raise UsageError if the broker or the wrapper that the options name does not exist."""
    settings = with_engine(settings, config)
    spec = _spec_of(settings)
    try:
        find_engine(spec.broker, outside_blocks(), dry_run=True)
        if spec.wrap and shutil.which(spec.wrap[0]) is None:
            raise LaunchError(f"{spec.wrap[0]}: {os.strerror(errno.ENOENT)}")
    except LaunchError as error:
        # If no Flux is installed, tests are skipped. Everything else is a usage error.
        if spec.broker != "system":
            raise pytest.UsageError(f"flux: {describe(settings)}: {error}") from None
