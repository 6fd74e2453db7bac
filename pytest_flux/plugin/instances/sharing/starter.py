"""Start instances for the pool: new ones, those that were started in advance, and those that earlier runs kept."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable

import pytest

from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.lifecycle import Lifecycle
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.instances import rundirs
from pytest_flux.plugin.instances.sharing.announcer import Announcer
from pytest_flux.plugin.instances.sharing.baseline import Baseline
from pytest_flux.plugin.instances.sharing.command import command_of
from pytest_flux.plugin.instances.sharing.leased import KeptLifecycle, SharedLifecycle
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
from pytest_flux.plugin.session.current import (
    surroundings,
)
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.protocol.errors import FluxError

__tracebackhide__ = is_plain

Maker = Callable[[Settings], FluxInstance]


def make_instance(settings: Settings, config: pytest.Config, *, has_own_command: bool = False) -> FluxInstance:
    """Create an instance without starting it."""
    lifecycle = Lifecycle(
        settings,
        keep=options.value_of(config, "keep") != "no",
        # If dumps are wanted, keep the state on disk, because rank 0 may die.
        durable=options.value_of(config, "dump") != "no",
        trace=options.value_of(config, "pmi_trace"),
        parent=rundirs.parent_of(config),
        command=None if has_own_command else command_of(config),
    )
    return FluxInstance(lifecycle=lifecycle)


class Starter:
    """The source of running instances. ``ready`` are those that were started before their test."""

    def __init__(self, config: pytest.Config, marks: Marks, announcer: Announcer) -> None:
        self._config = config
        self._marks = marks
        self._announcer = announcer
        self.ready: list[FluxInstance] = []
        # The environment and working directory that all ready instances have.
        self._surroundings = surroundings()

    def start_for_fixture(self, name: str, instance: FluxInstance, scope: str, nodeid: str) -> PooledInstance:
        """Start an instance, or restore it if an earlier run has kept it. Raises InstanceError."""
        baseline = None
        instance.lifecycle.is_of_fixture = True
        if isinstance(instance.lifecycle, KeptLifecycle):
            baseline = self._restore_kept(instance, instance.lifecycle, nodeid)
        else:
            self.start(instance, nodeid)
        pooled = PooledInstance(name, instance, scope, nodeid)
        pooled.baseline = baseline
        if isinstance(instance.lifecycle, SharedLifecycle) and not instance.lifecycle.lease.is_new:
            pooled.mark_log()
        if pooled.keeps_state:
            self._marks.keep_programs_of(instance.lifecycle, pooled.name)
        return pooled

    def take_over(self, instance: FluxInstance, nodeid: str) -> None:
        """Announce an instance that was running before the pool existed."""
        # This only tells the plugins that were registered after the start.
        instance.start()
        self._announcer.started(instance, nodeid)
        if instance.lifecycle.pid is None:
            self._marks.add_attached(instance.lifecycle)

    def _restore_kept(self, instance: FluxInstance, kept: KeptLifecycle, nodeid: str) -> Baseline:
        """Restore an instance that was used before. If that or the hook fails, take another. Raises InstanceError."""
        while not kept.is_new:
            baseline = _restore_saved(instance, kept.baseline)
            if baseline is None:
                kept.discard()
            elif self._call_started(instance, nodeid, used=kept):
                return baseline
            kept.renew()
        self.start(instance, nodeid)
        baseline = Baseline(instance)
        baseline.save(kept.baseline)
        return baseline

    def start(self, instance: FluxInstance, nodeid: str) -> None:
        """Start an instance, and call the hooks. Raises InstanceError."""
        hook = self._config.hook
        try:
            instance.start()
        except InstanceError as error:
            hook.pytest_flux_instance_failed(
                config=self._config, settings=instance.settings, error=error, nodeid=nodeid
            )
            raise
        self._call_started(instance, nodeid)

    def _call_started(self, instance: FluxInstance, nodeid: str, used: KeptLifecycle | None = None) -> bool:
        """Call the hook for an instance that enters the pool, and return whether the instance can stay.

        On a ``used`` instance, the hook meets its own earlier results, so its failure only discards the instance.
        """
        # What the hook starts belongs to the instance, which may outlive the current test or fixture.
        instance.lifecycle.started_by = None
        try:
            self._announcer.started(instance, nodeid)
        except BaseException as error:
            if used is not None and _is_own_failure(error):
                used.discard()
                self._announcer.stopped_quietly(instance)
                return False
            # Kill the instance: after this error, no fixture will hold it.
            instance.lifecycle.end_faults()
            instance.kill()
            self._announcer.stopped_quietly(instance)
            raise
        if instance.lifecycle.pid is not None:
            self._marks.add_instance(instance.lifecycle)
        else:
            self._marks.add_attached(instance.lifecycle)
        return True

    def ready_or_new(self, settings: Settings, others: Iterable[FluxInstance]) -> FluxInstance:
        """An instance for a test that already has ``others``. It may not have been started yet."""
        if settings.role == "guest" and any(each.is_running and each.settings.role == "guest" for each in others):
            # A guest's `flux` finds its instance without any variable, so one command cannot serve two guests.
            return make_instance(settings, self._config, has_own_command=True)
        if surroundings() == self._surroundings:
            for instance in self.ready:
                if instance.settings == settings:
                    self.ready.remove(instance)
                    return instance
        return make_instance(settings, self._config)

    def prestart(self, wanted: list[Settings]) -> None:
        """Start instances with these settings in advance. Kill unused instances that have other settings."""
        spare, here = self.ready, surroundings()
        usable = list(spare) if here == self._surroundings else []
        self.ready, self._surroundings = [], here
        for settings in wanted:
            if settings.sandbox_copy:
                # The copy would lack the files that fixtures write in the meantime.
                continue
            match = next((instance for instance in usable if instance.settings == settings), None)
            if match is not None:
                usable.remove(match)
                spare.remove(match)
            else:
                try:
                    match = make_instance(settings, self._config)
                    match.lifecycle.begin()
                except Exception:  # noqa: BLE001 - the test that needs the instance will try again, and report it
                    continue
            self.ready.append(match)
        for instance in spare:
            instance.keep = False
            instance.kill()


def _restore_saved(instance: FluxInstance, path: str) -> Baseline | None:
    """Restore a kept instance to the baseline in a file, and return that; None if the instance is unusable."""
    # The instance may have been killed, or its baseline may be missing.
    with contextlib.suppress(InstanceError, FluxError, OSError, ValueError):
        if not instance.is_suspended:
            instance.start()
            baseline = Baseline(instance, path)
            if not baseline.check().broken:
                return baseline
    return None


def _is_own_failure(error: BaseException) -> bool:
    """Whether a hook has failed, as opposed to skipping the test, ending the run or being interrupted."""
    if isinstance(error, pytest.fail.Exception):
        # pytest-timeout interrupts a test only once, so a second call could hang.
        return not str(error).startswith("Timeout")
    return isinstance(error, Exception) and not isinstance(error, pytest.exit.Exception)
