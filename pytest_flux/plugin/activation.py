"""The modules that are plugins of their own, and when each is registered. A new feature needs one row here."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable
from importlib import import_module
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.session.state import may_reach_flux, state_of
from pytest_flux.plugin.settings import interface

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

WHEN_ACTIVE = (
    "instances.run",
    "reports.engines",
    "reports.environment_diff",
    "reports.summary",
    "reports.summary_diff",
    "reports.wrong_forms",
    "features.bindings",
    "features.planned_faults",
    "features.script_guard",
    "features.threads",
    "features.unused_marker",
    "features.xdist.escaping",
    "features.xdist.flux_workers",
    "features.xdist.groups",
    "features.xdist.mpi_settings",
    "features.xdist.shared_instances",
    "verdict.retries",
)
"""For a run that uses the package, has one of our settings, or has pytest-xdist workers. They must import little."""

WITH_INSTANCES = (
    "instances.ending",
    "instances.prestart",
    "instances.standalone_programs",
    "instances.users",
    "reports.dumping",
    "reports.failure_report",
    "features.debugger",
    "features.environ.dead_values",
    "features.environ.of_test",
    "features.environ.open_blocks",
    "features.environ.unread_jobs",
    "features.fake_nodes",
    "features.job_ids",
    "features.own_requests",
    "features.stale_handles",
    "features.stuck.hooks",
    "features.unused_instance",
    "features.wide_fixtures.ended_blocks",
    "features.wide_fixtures.failed_jobs",
    "features.wide_fixtures.ignored_markers",
    "features.wide_fixtures.lost_state",
    "features.wide_fixtures.omitted_jobs",
    "features.wide_fixtures.work",
)
"""For a process in which an instance starts."""

WITH_OPTIONS = {
    "reports.html_report": ["flux_report"],
    "reports.junit": ["xmlpath"],
    "reports.kept": ["flux_keep", "flux_keep_alive"],
    "features.bad_days.search": ["flux_bad_days", "flux_faults"],
    "features.bindings": ["flux_bindings"],
    "features.isolation.decision": ["flux_isolate"],
    "features.environ.of_session": ["flux_environ"],
    "features.job_selection": ["flux_uri", "flux_attach"],
    "features.show_config": ["flux_show_config"],
    "features.sweep": ["flux_sweep"],
    "features.verify.hooks": ["flux_verify"],
    "features.xdist.flux_workers": ["flux_workers"],
}
"""For a run with one of these options or ini settings, from before the conftests. Each plugin checks the value."""

configs: list[pytest.Config] = []
"""The sessions in this process, for hooks that do not receive theirs. pytester runs one inside another."""

_PACKAGE = vars(sys.modules["pytest_flux"])
_SIGNS_OF_USE = (("protocol", "errors"), ("findings", "log"), ("launcher", "forkserver"), ("plugin", "declarations"))
"""If none of these modules has been imported, no test has used the package."""

# Several threads of a test may start their first instance together.
_lock = threading.RLock()


def _register(config: pytest.Config, modules: Iterable[str]) -> None:
    with _lock:
        for name in (f"pytest_flux.plugin.{module}" for module in modules):
            if not config.pluginmanager.has_plugin(name):
                config.pluginmanager.register(import_module(name), name)


def is_registered(config: pytest.Config, module: str) -> bool:
    """Whether a module of the tables above takes part in this run. Ask before you import it to call a function."""
    return config.pluginmanager.has_plugin(f"pytest_flux.plugin.{module}")


def activate(config: pytest.Config) -> None:
    """Register the plugins of WHEN_ACTIVE, and tell them about the test that is running."""
    state = state_of(config)
    if not state.is_active:
        _register(config, WHEN_ACTIVE)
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
    """Register the plugins of WITH_INSTANCES."""
    activate(config)
    _register(config, WITH_INSTANCES)


def announce_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Register the plugins of WITH_INSTANCES, and tell them about a new instance."""
    with _lock:
        register_for_instances(config)
        config.hook.pytest_flux_after_start(config=config, instance=instance)


def register_by_options(config: pytest.Config) -> None:
    """Register the plugins of WITH_OPTIONS. Beside a Flux of the user, the isolation needs no option."""
    if may_reach_flux(config):
        from pytest_flux.plugin.session import users_flux

        if users_flux.default_uri(config) or users_flux.is_hidden_by_controller():
            _register(config, ["features.isolation.decision"])
    _register(config, [module for module, keys in WITH_OPTIONS.items() if interface.is_given_early(config, *keys)])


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
