"""Stop the instances that leave the pool, decide which files to keep, and collect errors that come after a test."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from typing import NamedTuple

import pytest

from pytest_flux.instance.errors import InstanceError
from pytest_flux.plugin.instances.sharing.announcer import Announcer
from pytest_flux.plugin.instances.sharing.idleness import is_idle
from pytest_flux.plugin.instances.sharing.leased import KeptLifecycle
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
from pytest_flux.plugin.session.current import (
    current_item,
    is_teardown,
)
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options

__tracebackhide__ = is_plain
# The maximum number of instances that stop in the background at a time. More would slow down the running tests.
_MAX_STOPPING = 4


class LateError(NamedTuple):
    """An error that was found only after its test had ended."""

    item: pytest.Item | None
    nodeid: str
    text: str


class Stopper:
    """The owner of an instance from the moment when it leaves the pool until it has stopped."""

    def __init__(self, config: pytest.Config, marks: Marks, announcer: Announcer) -> None:
        self._config = config
        self._marks = marks
        self._announcer = announcer
        self._kept = options.value_of(config, "keep")
        self._saves_files = self._kept != "no" or options.value_of(config, "dump") != "no"
        # The instances that the teardown of the current test has given up. Its outcome is decided only afterwards.
        self.released: list[PooledInstance] = []
        self._stopping: list[tuple[PooledInstance, pytest.Item | None]] = []
        self._late: list[LateError] = []

    def announce_release(self, pooled: PooledInstance, *, failed: bool = False) -> None:
        """During a teardown, let reports look at an instance for the last time before it is restored or stopped."""
        item = current_item(self._config)
        if item is not None and is_teardown(self._config) and pooled not in self.released:
            self.released.append(pooled)
            self._config.hook.pytest_flux_before_release(item=item, pooled=pooled, failed=failed)

    def stop(self, pooled: PooledInstance, item: pytest.Item | None, *, is_reported: bool = False) -> None:
        """Stop an instance, in the background if it is idle. Raises InstanceError if brokers have died."""
        instance = pooled.instance
        self._marks.expire(instance.lifecycle)
        try:
            self._config.hook.pytest_flux_before_stop(config=self._config, pooled=pooled)
        except BaseException:
            # The instance is in no list any more.
            self._kill(pooled)
            self._announcer.stopped_quietly(instance)
            raise
        died = instance.lifecycle.run.failed_brokers()
        if pooled.broken or (died and is_reported):
            # Do not report the failure again: it was reported for the test that caused it.
            self._kill(pooled)
            self._announcer.stopped(instance, pooled.nodeid, None)
        elif died:
            self.stop_and_wait(pooled)
        else:
            # Record the instance first, so that it is killed at the end of the run if we are interrupted here.
            self._stopping.append((pooled, pooled.last or item))
            try:
                # An error of the shutdown must be known before the files of a passing test are discarded.
                must_wait = (self._saves_files and pooled.needs_stop) or not is_idle(instance.lifecycle)
            finally:
                instance.lifecycle.begin_teardown()
            if must_wait:
                instance.lifecycle.await_stop()

    def stop_and_wait(self, pooled: PooledInstance) -> None:
        """Shut an instance down, and wait for it. Raises InstanceError."""
        pooled.instance.lifecycle.begin_teardown()
        self._finish(pooled)

    def clear_for_replacement(self, pooled: PooledInstance) -> None:
        """End the brokers of an instance that stays in the pool, so that it can start anew."""
        self._config.hook.pytest_flux_before_stop(config=self._config, pooled=pooled)
        pooled.baseline = None
        pooled.instance.keep = self._is_kept(pooled)
        must_stop = pooled.needs_stop and not pooled.broken
        # If the start fails, the next test tries again.
        pooled.broken = pooled.broken or "it could not be replaced"
        with self.reporting_late(pooled, pooled.last):
            self._end_replaced(pooled, must_stop=must_stop)
        pooled.instance.lifecycle.renew()
        self._settle_files(pooled)
        pooled.failed = pooled.is_log_shown = False

    def _end_replaced(self, pooled: PooledInstance, *, must_stop: bool) -> None:
        """End an instance before its replacement starts. Raises InstanceError."""
        lifecycle, error = pooled.instance.lifecycle, None
        try:
            if must_stop:
                # A kill could lose what the instance has not yet written to its statedir.
                lifecycle.stop(is_patient=True)
            elif isinstance(lifecycle, KeptLifecycle):
                lifecycle.discard()
            else:
                lifecycle.kill()
        except InstanceError as raised:
            error = raised
            raise
        finally:
            self._announcer.stopped(pooled.instance, pooled.nodeid, error)

    def _is_kept(self, pooled: PooledInstance) -> bool:
        """Whether the directory of an instance is kept."""
        return self._kept == "all" or (self._kept == "failed" and pooled.failed)

    def _kill(self, pooled: PooledInstance) -> None:
        pooled.instance.keep = self._is_kept(pooled)
        pooled.instance.lifecycle.end_use()
        pooled.instance.kill()
        self._settle_files(pooled)

    def _settle_files(self, pooled: PooledInstance) -> None:
        """Decide on the directories of the user's own stops, which came before the outcome of the test was known."""
        pooled.instance.lifecycle.settle_kept(keep=self._kept != "failed" or pooled.failed)

    def _finish(self, pooled: PooledInstance) -> None:
        instance, nodeid = pooled.instance, pooled.nodeid
        instance.keep = self._is_kept(pooled)
        try:
            instance.lifecycle.finish_stop()
        except InstanceError as error:
            self._announcer.stopped(instance, nodeid, error)
            raise
        self._settle_files(pooled)
        self._announcer.stopped(instance, nodeid, None)

    @contextlib.contextmanager
    def reporting_late(self, pooled: PooledInstance, item: pytest.Item | None, preface: str = "") -> Iterator[None]:
        """Report an error as one of the teardown of ``item``, instead of raising it in the current test."""
        try:
            yield
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - of hooks and fixtures as well
            pooled.is_log_shown = isinstance(error, InstanceError) and not preface
            self._late.append(LateError(item, pooled.nodeid, f"{preface}{type(error).__name__}: {error}"))

    def collect(self, *, everything: bool = False) -> list[LateError]:
        """Finish the stops that have completed, or all stops, and return their errors."""
        must_wait = len(self._stopping) > _MAX_STOPPING
        for entry in list(self._stopping):
            pooled, item = entry
            is_busy = pooled.instance.lifecycle.run.is_stopping and not must_wait
            if not everything and (is_busy or self._awaits_outcome(pooled)):
                continue
            # Remove the entry first, so that it is finished only once even if a hook raises an error.
            self._stopping.remove(entry)
            with self.reporting_late(pooled, item):
                self._finish(pooled)
        late, self._late = self._late, []
        return late

    def _awaits_outcome(self, pooled: PooledInstance) -> bool:
        """Whether the outcome of the current teardown decides if the directory of a stopped instance is kept."""
        has_failed = pooled.failed or any(pooled.instance.lifecycle.run.failed_brokers().values())
        has_files = pooled.needs_stop or pooled.instance.kept_at is not None
        return self._kept == "failed" and has_files and pooled in self.released and not has_failed

    def kill_all(self, running: Iterable[PooledInstance]) -> list[PooledInstance]:
        """Kill these instances and those that are stopping, and return them all. Their last hook is still due."""
        remaining = [*running, *(pooled for pooled, _ in self._stopping)]
        for pooled in remaining:
            self._kill(pooled)
        self._stopping.clear()
        return remaining
