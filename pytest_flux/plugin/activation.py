"""The one place that registers plugins: the table of features, and the objects in which they keep their state.

A feature is a module with hooks and a row in FEATURES. It is imported only when a run needs it. So nothing outside
``features/`` imports one: it calls a hook of ``events.py``, which does nothing while the feature is not registered.
"""

from __future__ import annotations

import sys
import threading
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

import pytest

from pytest_flux.instance.setting_table.table import OPTIONS
from pytest_flux.plugin.session.state import may_reach_flux, state_of
from pytest_flux.plugin.settings import interface

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

ACTIVE = "active"
"""The run uses the package, has one of our settings, or has pytest-xdist workers. Import little."""
INSTANCE = "instance"
"""The first instance of this process starts."""
USERS_FLUX = "user's Flux"
"""The run can reach a Flux of the user."""
INTERNAL_ERROR = "internal error"
"""pytest is about to abort the run for a RuntimeError in some plugin."""


class Given(str):
    """The run has the option or ini setting with this key, with any value. That is known before the conftests."""

    __slots__ = ()


def option(name: str) -> Given:
    """The trigger for a row of the table of settings."""
    return Given(OPTIONS[name].key)


FEATURES: dict[str, list[str]] = {
    "instances.ending": [INSTANCE],
    "instances.prestart": [INSTANCE],
    "instances.run": [ACTIVE],
    "instances.standalone_programs": [INSTANCE],
    "instances.start_of_test": [INSTANCE],
    "instances.used_instances": [INSTANCE],
    "reports.dumping": [INSTANCE],
    "reports.engines": [ACTIVE],
    "reports.environment_diff": [ACTIVE],
    "reports.failure_report": [INSTANCE],
    "reports.html_report": [option("report")],
    "reports.junit": [Given("xmlpath")],
    "reports.kept": [option("keep"), option("keep_alive")],
    "reports.summary": [ACTIVE],
    "reports.summary_diff": [ACTIVE],
    "reports.wrong_forms": [ACTIVE],
    "features.bad_days.search": [option("bad_days"), option("faults")],
    "features.bindings": [ACTIVE, option("bindings")],
    "features.debugger": [INSTANCE],
    "features.empty_loops": [INSTANCE],
    "features.environ.dead_values": [INSTANCE],
    "features.environ.of_session": [option("environ")],
    "features.environ.of_test": [INSTANCE],
    "features.environ.open_blocks": [INSTANCE],
    "features.environ.unread_jobs": [INSTANCE],
    "features.fake_nodes": [INSTANCE],
    "features.isolation.decision": [USERS_FLUX, option("isolate")],
    # After the isolation, so that its hook runs first, and connects to the given instance before anything is hidden.
    "features.attached.job_selection": [option("uri"), option("attach")],
    "features.job_ids": [INSTANCE],
    "features.other_release": [ACTIVE],
    "features.own_requests": [INSTANCE],
    "features.planned_faults": [ACTIVE],
    "features.sandbox_guards": [ACTIVE],
    "features.show_config": [option("show_config")],
    "features.stale_handles": [INSTANCE],
    "features.stuck.hooks": [INSTANCE],
    "features.sweep": [option("sweep")],
    "features.thread_check": [ACTIVE, INTERNAL_ERROR],
    "features.unused_instance": [INSTANCE],
    "features.unused_marker": [ACTIVE],
    "features.verify.hooks": [option("verify")],
    "features.wide_fixtures.ended_blocks": [INSTANCE],
    "features.wide_fixtures.failed_jobs": [INSTANCE],
    "features.wide_fixtures.ignored_markers": [INSTANCE],
    "features.wide_fixtures.lost_state": [INSTANCE],
    "features.wide_fixtures.omitted_jobs": [INSTANCE],
    "features.wide_fixtures.work": [INSTANCE],
    "features.xdist.escaping": [ACTIVE],
    "features.xdist.flux_workers": [ACTIVE, option("workers")],
    "features.xdist.groups": [ACTIVE],
    "features.xdist.mpi_settings": [ACTIVE],
    "features.xdist.shared_instances": [ACTIVE],
    "verdict.retries": [ACTIVE],
}
"""Each module, with the triggers that register it. pluggy calls the hooks of the later ones first."""

configs: list[pytest.Config] = []
"""The sessions in this process, for hooks that do not receive theirs. pytester runs one inside another."""

_PACKAGE = vars(sys.modules["pytest_flux"])
_SIGNS_OF_USE = (("protocol", "errors"), ("findings", "log"), ("launcher", "forkserver"), ("plugin", "declarations"))
"""If none of these modules has been imported, no test has used the package."""

# Several threads of a test may start their first instance together.
_lock = threading.RLock()


# -- plugins


def register[Plugin](config: pytest.Config, plugin: Plugin) -> Plugin:
    """Let a module or an object receive hooks, and return it. A run can have one object of each class.

    A feature uses an object for its state, or for hooks that only some runs need.
    """
    name = plugin.__name__ if isinstance(plugin, ModuleType) else _name_of(type(plugin))
    config.pluginmanager.register(plugin, name)
    return plugin


def find[Plugin](config: pytest.Config, kind: type[Plugin]) -> Plugin | None:
    """The registered object of a class; None if the run has none."""
    plugin: Plugin | None = config.pluginmanager.get_plugin(_name_of(kind))
    return plugin


def plugin_of[Plugin](config: pytest.Config, kind: type[Plugin]) -> Plugin:
    """The registered object of a class. The first call creates it as ``kind(config)``."""
    with _lock:
        return find(config, kind) or register(config, kind(config))  # type: ignore[call-arg]


def unregister(config: pytest.Config, kind: type) -> None:
    """Remove the object of a class, if the run has one."""
    if (plugin := find(config, kind)) is not None:
        config.pluginmanager.unregister(plugin)


def _name_of(kind: type) -> str:
    return f"{kind.__module__}.{kind.__name__}"


# -- triggers


def trigger(config: pytest.Config, *triggers: str) -> None:
    """Import and register the features that wait for one of these triggers."""
    happened = set(triggers)
    with _lock:
        for module, awaited in FEATURES.items():
            name = f"pytest_flux.plugin.{module}"
            if not happened.isdisjoint(awaited) and not config.pluginmanager.has_plugin(name):
                register(config, import_module(name))


def activate(config: pytest.Config) -> None:
    """Register the features for ACTIVE, and tell them about the test that is running."""
    state = state_of(config)
    if not state.is_active:
        trigger(config, ACTIVE)
        state.is_active = True
        if state.item is not None:
            config.hook.pytest_flux_before_setup(item=state.item)


def activate_if_used(config: pytest.Config, error: pytest.ExceptionInfo[BaseException] | None = None) -> bool:
    """Activate the plugin if a test has used the package without a fixture. Return whether the plugin is active."""
    state = state_of(config)
    # Unlike sys.modules, which tests patch, a package keeps its modules.
    is_imported = any(hasattr(_PACKAGE.get(package), module) for package, module in _SIGNS_OF_USE)
    # pytest may have rejected a request for one of our fixtures.
    is_named = error is not None and error.type is pytest.fail.Exception and "flux_" in str(error.value)
    if is_imported or is_named or state.findings:
        activate(config)
    return state.is_active


def register_for_instances(config: pytest.Config) -> None:
    """Register the features for INSTANCE."""
    activate(config)
    trigger(config, INSTANCE)


def announce_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Register the features for INSTANCE, and tell them about a new instance."""
    with _lock:
        register_for_instances(config)
        config.hook.pytest_flux_after_start(config=config, instance=instance)


def register_by_options(config: pytest.Config) -> None:
    """Register the features for USERS_FLUX, and for the options that are given."""
    if may_reach_flux(config):
        from pytest_flux.plugin.session import users_flux

        if users_flux.default_uri(config) or users_flux.is_hidden_by_controller():
            trigger(config, USERS_FLUX)
    keys = [each for triggers in FEATURES.values() for each in triggers if isinstance(each, Given)]
    trigger(config, *(key for key in keys if interface.is_given_early(config, key)))


def apply_options(config: pytest.Config, *, is_final: bool) -> None:
    """Let the plugins check the options and, if these are final, act on them. Raises UsageError."""
    register_by_options(config)
    given = vars(config.option)
    is_xdist = given.get("numprocesses") or given.get("tx") or hasattr(config, "workerinput")
    if is_xdist or interface.is_any_given(config):
        from pytest_flux.plugin.session import pytest_private

        activate(config)
        config.hook.pytest_flux_configure(config=config)
        # A test module can load us with `pytest_plugins`, after the start of the session.
        if is_final or pytest_private.has_session_started(config):
            config.hook.pytest_flux_sessionstart(config=config)
