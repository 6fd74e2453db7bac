"""Apply the run's hooks and options to the settings of an instance, and create it."""

from __future__ import annotations

import dataclasses

import pytest

from pytest_flux.client.hints import nearest
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.preparation import with_capable_broker
from pytest_flux.instance.settings import Settings
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.spec import LaunchError
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.reports import dumping
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.system.unpatched import os

__tracebackhide__ = is_plain
_NAMED_ENGINES = ("auto", "system", "embedded")


def settle(settings: Settings, nodeid: str, config: pytest.Config) -> Settings:
    """Let hooks change the settings, and choose the engine. Raises UsageError."""
    changed = config.hook.pytest_flux_settings(config=config, settings=settings, nodeid=nodeid)
    if changed is not None and not isinstance(changed, Settings):
        raise pytest.UsageError(
            f"flux: the hook pytest_flux_settings returned {changed!r}; expected Settings or None"
        )
    return with_capable_broker(with_engine(changed or settings, config))


def make_instance(settings: Settings, config: pytest.Config) -> FluxInstance:
    """Create an instance without starting it."""
    lifecycle = Lifecycle(
        settings,
        keep=options.value_of(config, "keep") != "no",
        # If dumps are wanted, keep the state on disk, because rank 0 may die.
        durable=dumping.is_on(config),
        trace=options.value_of(config, "pmi_trace"),
        parent=rundirs.parent_of(config),
    )
    return FluxInstance(lifecycle=lifecycle)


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
        return dataclasses.replace(settings, broker=find_engine(settings.broker, os.environ, dry_run=True).broker)
    except LaunchError:
        return settings
