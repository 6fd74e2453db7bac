"""The plugin's side of ``_host.py``: serve the calls of the library, or pass them on as hooks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux import _host
from pytest_flux.plugin import activation
from pytest_flux.plugin.session.state import state_of

if TYPE_CHECKING:
    from pytest_flux.findings import Finding
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings

__tracebackhide__ = True
_HOST = pytest.StashKey["SessionHost"]()


def install(config: pytest.Config) -> SessionHost:
    """Connect the library to this session until it ends, unless it is already connected."""
    if _HOST not in config.stash:
        config.stash[_HOST] = SessionHost(config, _host.current())
        config.add_cleanup(_host.install(config.stash[_HOST]))
    return config.stash[_HOST]


class SessionHost(_host.Host):
    """The host of one pytest session. It imports on demand, because most sessions never use the library."""

    def __init__(self, config: pytest.Config, outer: _host.Host) -> None:
        self._config = config
        self._outer = outer
        self._is_configured = False
        self._first_environ: tuple[pytest.Item | None, Mapping[str, str]] = None, {}

    def configure(self) -> None:
        """Start to accept findings and instances. Features cannot handle them until all options are parsed."""
        self._is_configured = self.takes_findings = True

    def report(self, finding: Finding) -> None:
        from pytest_flux.findings.codes import CODES, PEDANTIC_OPTION
        from pytest_flux.plugin.verdict import collection

        if CODES[finding.code].option == PEDANTIC_OPTION and self._is_pedantic():
            state_of(self._config).pedantic_facts.add(finding.fact)
        collection.receive(self._config, finding)

    def _is_pedantic(self) -> bool:
        """Whether all instances that may have reported a finding are pedantic, including one that is stopping."""
        from pytest_flux.embedded import pedantic
        from pytest_flux.instance import standalone
        from pytest_flux.plugin.instances import used_instances

        modes = {lifecycle.settings.pedantic for lifecycle in standalone.list_running()}
        if (item := state_of(self._config).item) is not None:
            modes.update(pooled.instance.lifecycle.settings.pedantic for pooled in used_instances.held_by(item))
        return modes == {True} or pedantic.is_enabled()

    def adjust_settings(self, settings: Settings) -> Settings:
        from pytest_flux.plugin.instances import broker_choice

        return broker_choice.for_start(settings, self._config)

    def inherited_sandbox(self) -> dict[str, Any]:
        from pytest_flux.plugin.instances import inherited_sandbox

        return inherited_sandbox.for_start(self._config)

    def instance_started(self, instance: FluxInstance) -> None:
        if self._is_configured:
            activation.announce_start(self._config, instance)

    def history_started(self, lifecycle: Lifecycle) -> None:
        self._config.hook.pytest_flux_history_started(config=self._config, lifecycle=lifecycle)

    def show_other_release(self, line: str) -> bool:
        self._config.hook.pytest_flux_other_release(config=self._config, line=line)
        return True

    def before_stop(self, lifecycle: Lifecycle, *, is_kill: bool) -> None:
        from pytest_flux.plugin.instances import used_instances

        used_instances.announce_stop(self._config, lifecycle, is_kill=is_kill)

    def before_disconnect(self, lifecycle: Lifecycle) -> None:
        self._config.hook.pytest_flux_before_disconnect(lifecycle=lifecycle)

    def block_ended(self, lifecycle: Lifecycle) -> None:
        self._config.hook.pytest_flux_block_ended(lifecycle=lifecycle)

    def no_jobs_listed(self, lifecycle: Lifecycle) -> None:
        from pytest_flux.plugin.instances.member_kinds import LISTING_JOBS
        from pytest_flux.plugin.instances.member_uses import used_member

        if used_member() in LISTING_JOBS:
            self._config.hook.pytest_flux_no_jobs_listed(config=self._config, lifecycle=lifecycle)

    def looped_over_no_jobs(self, lifecycle: Lifecycle) -> None:
        from pytest_flux.plugin.instances.member_uses import used_member

        # Our own loops, such as that of summary(), are not the user's.
        if used_member() == "__iter__":
            self._config.hook.pytest_flux_looped_over_no_jobs(config=self._config, lifecycle=lifecycle)

    def jobs_of_fixtures(self, lifecycle: Lifecycle) -> set[int]:
        return self._config.hook.pytest_flux_jobs_of_fixtures(config=self._config, lifecycle=lifecycle) or set()

    def add_finalizer(self, finalizer: Callable[[], None]) -> None:
        from pytest_flux.plugin.session import current

        current.add_finalizer(self._config, finalizer)

    def stand_in_directory(self) -> str | None:
        from pytest_flux.plugin.instances.sharing.command import command_of

        command = command_of(self._config)
        return None if command is None else command.stand_in_directory()

    def start_another(self, size: int | None, given: Mapping[str, Any]) -> FluxInstance:
        from pytest_flux.plugin.instances import run
        from pytest_flux.plugin.instances.fixture_setup import FluxInstanceFactory

        # Messages must not name the factory, which the test has never seen.
        factory = FluxInstanceFactory(run.pool_of(self._config), self._config, name="flux_instance()")
        instance = factory(size, **given)
        self._config.hook.pytest_flux_started_by_call(config=self._config, instance=instance)
        return instance

    def current_test(self) -> str:
        item = state_of(self._config).item
        return super().current_test() if item is None else item.nodeid

    def start_of_test(self) -> int:
        from pytest_flux.plugin.instances.start_of_test import find_start

        return find_start(self._config)

    def environ_of_test(self, present: Mapping[str, str]) -> Mapping[str, str]:
        from pytest_flux.plugin.session import current

        item = current.current_item(self._config)
        if item is None or current.is_in_wide_fixture(self._config):
            return present
        if self._first_environ[0] is not item:
            self._first_environ = item, present
        return self._first_environ[1]

    def facts(self) -> _host.Facts:
        from pytest_flux.plugin.session import users_flux
        from pytest_flux.plugin.settings import options
        from pytest_flux.system.unpatched import os

        config = self._config
        # Resolve the option as pytest does.
        given = getattr(config.option, "basetemp", None)
        return _host.Facts(
            inherited_uri=users_flux.inherited_uri(config),
            hidden_slurm_job=state_of(config).slurm_job if options.early_value(config, "isolate") else None,
            admits_guests=bool(config.hook.pytest_flux_admits_guests(config=config)),
            base_directory=os.path.realpath(os.path.join(config.invocation_params.dir, given)) if given else None,
        )

    def environ_changed(self, before: Mapping[str, str], is_over: Callable[[], bool]) -> None:
        self._config.hook.pytest_flux_environ_changed(read_before=lambda: before, is_over=is_over)

    def needs_replacement(self) -> bool:
        # A process imports `flux` only once, so the choice also binds an outer session.
        return self._config.hook.pytest_flux_needs_replacement(config=self._config) or self._outer.needs_replacement()

    def replacement_remedy(self) -> str | None:
        remedy: str | None = self._config.hook.pytest_flux_replacement_remedy(config=self._config)
        return remedy

    def directories(self) -> tuple[list[str], list[str]]:
        from pytest_flux.plugin.session import pytest_private

        factory = pytest_private.tmp_path_factory(self._config)
        return [str(self._config.rootpath)], [] if factory is None else [str(factory.getbasetemp())]
