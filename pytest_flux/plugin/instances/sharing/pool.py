"""The instances of one pytest process, and the fixtures that hold them.

The problem: users want one instance for many tests (``--flux-scope=session``), but single tests have markers with
other settings, and a fixture of wide scope has only one value. If such markers were errors, a single one would force
a test suite to start a new instance for each test.

Three ways were open. A fixture of scope ``function`` with a cache of instances is simplest, but then users' own
fixtures of wide scope could not use it. Parametrizing every test by the settings of its instance lets pytest do the
work, but changes the ids of tests. So we do what pytest does when a parameter changes. Before a test that needs other
settings, the fixture (a `WideFixture`) is torn down, together with the fixtures that depend on it. Its instance is
not stopped: it stays *warm* in the pool. When the fixture is set up again, it takes a warm instance with the right
settings, if there is one.

`Pool` keeps the lists, and moves instances between them. It leaves the work on an instance to its parts:
``starter.py``, ``restorer.py`` and ``stopper.py``. ``announcer.py`` calls the public hooks.

What must stay true:

* When a teardown returns, nothing that the test or fixture started is running, and every path that it named is free.
  Only idle instances in our own directories stop in the background (``idleness.py``).
* An instance is in one list: `held` by a fixture, `_warm`, or with the `Stopper`. Only one fixture holds it.
* A warm instance belongs to the node (module, session, ...) that it was started for, and is stopped with that node.
* After a test, its instance is compared with its baseline, before another test gets the instance.
* A test that harms its instance on purpose (``recovery=``, ``fresh=True``) gets an instance that never becomes warm.
* A fixture whose set-up has failed is a `WideFixture` as well: pytest caches the error, but the next test may need
  other settings.
* An instance with ``restore=False`` becomes warm in any condition, but only its own fixture takes it back.
* An error in restoring or stopping an instance is reported for a test that has used it, and affects no other.
* Each call of the hook ``pytest_flux_instance_started`` is followed by one of ``pytest_flux_instance_stopped``.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterable, Iterator

import pytest

from pytest_flux.instance import environ_blocks
from pytest_flux.instance.attached import AttachedLifecycle
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import Settings
from pytest_flux.plugin.instances.broker_choice import with_broker_path
from pytest_flux.plugin.instances.sharing.announcer import Announcer
from pytest_flux.plugin.instances.sharing.command import remove_command
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.plugin.instances.sharing.pooled_instance import InstanceKey, PooledInstance
from pytest_flux.plugin.instances.sharing.restorer import Restorer
from pytest_flux.plugin.instances.sharing.roles import Role, Roles
from pytest_flux.plugin.instances.sharing.starter import Maker, Starter
from pytest_flux.plugin.instances.sharing.stopper import Stopper
from pytest_flux.plugin.instances.sharing.wide_fixture import WideFixtures
from pytest_flux.plugin.session.current import (
    add_finalizer,
    current_item,
    current_request,
    is_teardown,
    tear_down,
)
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options, resolve_settings

__tracebackhide__ = is_plain
_AFTER_REPLACEMENT = "fixture teardown failed on the instance that replaced the one of this test: "


class Pool:
    """All instances of a pytest process. There is one pool, made on first use."""

    def __init__(self, config: pytest.Config) -> None:
        self.config = config
        self.held: list[PooledInstance] = []
        # Warm instances, least recently used first, and the collection nodes at whose end they are stopped.
        self._warm: list[PooledInstance] = []
        self._nodes: set[resolve_settings.Node] = set()
        # The instance that all tests run inside. No fixture holds it, and it is neither restored nor replaced.
        self.enclosing: PooledInstance | None = None
        # The instance whose fixtures are being torn down because it has been replaced.
        self.replaced: PooledInstance | None = None
        self._limit: int = max(options.value_of(config, "max_instances"), 1)
        # Whether an instance of wide scope was started since the last call of start_next().
        self._has_grown = False
        self._after_teardown = contextlib.ExitStack()

        self.roles = Roles(config)
        self.wide_fixtures = WideFixtures(config, self.roles, self._prepare_fixtures)
        self.marks = Marks(config)
        self._announcer = Announcer(config)
        self.starter = Starter(config, self.marks, self._announcer)
        self.stopper = Stopper(config, self.marks, self._announcer)
        self.restorer = Restorer(config, self.held, self.marks, self.stopper)

    # -- the lists

    def everything(self) -> list[PooledInstance]:
        """The running instances: those that fixtures hold, and warm ones."""
        return [*self.held, *self._warm]

    def used_by(self, item: pytest.Item) -> Iterator[PooledInstance]:
        """The instances that a test uses."""
        yield from self.of_fixtures(item)
        if self.enclosing is not None:
            yield self.enclosing

    def of_fixtures(self, item: pytest.Item) -> Iterator[PooledInstance]:
        """The instances that a test has from its fixtures."""
        requested = (pooled for pooled in list(self.held) if pooled.is_requested_by(item))
        return (pooled for pooled in requested if self.roles.of(pooled, item) is not Role.UNUSED)

    def find_warm(self, name: str, settings: Settings, node: resolve_settings.Node) -> PooledInstance | None:
        """The warm instance that the fixture ``name`` would get for these settings."""
        return _find(self._warm, _key_of(settings, name), node)

    # -- entering the pool

    def set_enclosing(self, name: str, instance: FluxInstance) -> None:
        """Take over the running instance of ``--flux-environ=session``."""
        self.enclosing = PooledInstance(name, instance, "session", name)
        self.starter.take_over(instance, name)

    def start_new(
        self, name: str, settings: Settings, scope: str, nodeid: str, item: pytest.Item | None, make: Maker | None
    ) -> PooledInstance:
        """Start an instance, or take one that was started in advance. Raises InstanceError."""
        if make is None:
            others = [] if item is None else [pooled.instance for pooled in self.of_fixtures(item)]
            instance = self.starter.ready_or_new(settings, others)
        else:
            instance = make(settings)
        pooled = self.starter.start_for_fixture(name, instance, scope, nodeid)
        pooled.user = item
        self.held.append(pooled)
        if scope != "function":
            pooled.remember()
        return pooled

    def reuse_or_start(
        self,
        name: str,
        settings: Settings,
        scope: str,
        node: resolve_settings.Node,
        item: pytest.Item | None,
        make: Maker | None,
        *,
        stays_warm: bool,
    ) -> PooledInstance:
        """Restore and return a warm instance with these settings, or start a new one. Raises InstanceError."""
        pooled = self.find_warm(name, settings, node) if stays_warm else None
        if pooled is not None:
            self._warm.remove(pooled)
            pooled.name = name
            pooled.instance.settings = settings
            self.held.append(pooled)
            self.prepare(pooled, item)
            return pooled
        self._make_room()
        pooled = self.start_new(name, settings, scope, node.nodeid or name, item, make)
        pooled.node = node if stays_warm else None
        pooled.key = _key_of(settings, name)
        self._has_grown = make is None
        if node not in self._nodes:
            self._nodes.add(node)
            node.addfinalizer(lambda: self._stop_warm_of(node))
        return pooled

    def _make_room(self) -> None:
        """Stop warm instances until there is room for one more."""
        for pooled in [pooled for pooled in self._warm if not pooled.keeps_state]:
            if not self._has_room():
                self._stop_warm(pooled, None)

    def _has_room(self) -> bool:
        """Whether the limit allows another instance of wide scope."""
        return sum(pooled.scope != "function" and not pooled.is_stopped for pooled in self.everything()) < self._limit

    def start_next(self, upcoming: Callable[[], Iterable[tuple[Settings, resolve_settings.Node]]]) -> None:
        """If an instance of wide scope has been started, start the next one in advance, if there is room."""
        if not self._has_grown:
            return
        self._has_grown = False
        if not self._has_room():
            return
        for settings, node in upcoming():
            if _find(self.everything(), _key_of(settings, resolve_settings.FIXTURE), node) is None:
                self.starter.prestart([settings])
                return

    # -- the steps of a test

    def before(self, item: pytest.Item) -> None:
        """Prepare instances of wide scope for a test: tear down unsuitable ones, and replace broken ones."""
        self.stopper.released.clear()
        self.restorer.begin_test()
        self.marks.switch_to(None)
        if self.enclosing is not None:
            # An earlier test may have shut it down.
            with contextlib.suppress(OSError, InstanceError):
                self.enclosing.begin_records()
        self.wide_fixtures.begin_test(item)

    def _prepare_fixtures(self, item: pytest.Item, names: set[str]) -> None:
        # Replace all before the first teardown, which may use several instances.
        with contextlib.ExitStack() as afterwards:
            for pooled in self._wide_of(names):
                pooled.notice_stop()
                if not pooled.suits(item):
                    self._replace(pooled, item.nodeid)
                    afterwards.callback(self._set_up_again, pooled)
        for pooled in self._wide_of(names):
            self.prepare(pooled, item)
            if self.roles.of(pooled, item) is not Role.UNUSED:
                self.config.hook.pytest_flux_provided(pooled=pooled)

    def _wide_of(self, names: set[str]) -> list[PooledInstance]:
        """The instances of wide scope that these fixtures hold."""
        return [pooled for pooled in self.held if pooled.scope != "function" and pooled.fixture in names]

    def prepare(self, pooled: PooledInstance, item: pytest.Item | None) -> None:
        """Replace an instance that an earlier test has broken. Record where the log of this test begins."""
        pooled.user = item
        if not pooled.is_usable:
            self._replace(pooled, pooled.nodeid if item is None else item.nodeid)
        elif not pooled.is_new:
            pooled.begin_records()
        pooled.remember()

    def _replace(self, pooled: PooledInstance, nodeid: str) -> None:
        """Start a new instance in place of one that does not suit a test. Raises InstanceError."""
        lifecycle = pooled.instance.lifecycle
        pooled.replaced_after.append(nodeid if pooled.last is None else pooled.last.nodeid)
        if pooled.is_stopped and isinstance(lifecycle, AttachedLifecycle) and not pooled.broken:
            # stop() has only disconnected, and another run may have leased the instance since then.
            return
        self.stopper.clear_for_replacement(pooled)
        self.starter.start(pooled.instance, nodeid)
        pooled.reset()
        pooled.remember()

    def _set_up_again(self, pooled: PooledInstance) -> None:
        """Tear down the fixture of a replaced instance, and the fixtures that depend on it.

        pytest then sets them up again, so that they prepare the new instance as they had prepared the old one. The
        teardown comes after the replacement, because it may need a running instance.
        """
        if pooled not in self.held:
            return
        assert pooled.request is not None
        if pooled.baseline is not None:
            pooled.baseline.is_due = True
        self.replaced = pooled
        try:
            with self.stopper.reporting_late(pooled, pooled.last or current_item(self.config), _AFTER_REPLACEMENT):
                tear_down(pooled.request)
        finally:
            self.replaced = None

    def add_finalizer(self, finalizer: Callable[[], None]) -> None:
        """Call ``finalizer`` at the teardown of the current fixture or test, even if that has already begun."""
        if is_teardown(self.config) and current_request(self.config) is None:
            self._after_teardown.callback(finalizer)
        else:
            add_finalizer(self.config, finalizer)

    def after(self, item: pytest.Item) -> list[str]:
        """After a test, check the instances of wide scope. Tear down fixtures whose instance was for this test only.

        Return what the test has left behind.
        """
        try:
            leaks = self.restorer.check_after_test(item, self.everything())
            with self._after_teardown:
                self.wide_fixtures.end_test()
            return leaks
        finally:
            environ_blocks.end_abandoned()
            self.marks.expire(None)
            self.marks.end_expired()

    # -- leaving the pool

    def release(self, pooled: PooledInstance) -> None:
        """Keep an instance warm, or stop it. Raises InstanceError if brokers have died."""
        # After a second ^C has interrupted the teardown, close() has already stopped the instance.
        if pooled not in self.held:
            return
        if is_teardown(self.config):
            self.stopper.announce_release(pooled)
            self._release(pooled)
        else:
            # The fixture makes way for another one, during the set-up of a test that may never have used it.
            with self.stopper.reporting_late(pooled, pooled.last or current_item(self.config)):
                self._release(pooled)

    def _release(self, pooled: PooledInstance) -> None:
        leaks = self.restorer.check_before_release(pooled)
        self.held.remove(pooled)
        is_sound = pooled.is_usable and not pooled.instance.lifecycle.run.failed_brokers()
        if pooled.node in self._nodes and (is_sound or pooled.keeps_state):
            pooled.instance.lifecycle.release_command()
            self._warm.append(pooled)
        else:
            # A broken instance is removed before the outcome of this teardown is decided.
            pooled.failed |= bool(leaks) and self.restorer.are_leaks_errors()
            self.stopper.stop(pooled, current_item(self.config), is_reported=bool(leaks))
        self.restorer.report_leaks(leaks)

    def _stop_warm_of(self, node: resolve_settings.Node) -> None:
        """Stop the warm instances of a collection node that is being torn down."""
        self._nodes.discard(node)
        for pooled in [pooled for pooled in self._warm if pooled.node is node]:
            self._stop_warm(pooled, current_item(self.config))

    def _stop_warm(self, pooled: PooledInstance, item: pytest.Item | None) -> None:
        self._warm.remove(pooled)
        with self.stopper.reporting_late(pooled, pooled.last or item):
            self.stopper.stop(pooled, item)

    def stop_enclosing(self) -> None:
        """Shut down the instance that the tests ran inside, if there is one. Raises InstanceError."""
        pooled, self.enclosing = self.enclosing, None
        if pooled is not None:
            self.stopper.stop_and_wait(pooled)

    def close(self) -> None:
        """Kill all remaining instances: unused ones and, after ^C, those of tests."""
        environ_blocks.end_abandoned()
        self.starter.prestart([])
        killed = self.stopper.kill_all(self.everything())
        self.held.clear()
        self._warm.clear()
        self.marks.close()
        remove_command(self.config)
        for pooled in killed:
            self._announcer.stopped_quietly(pooled.instance)


def _find(among: Iterable[PooledInstance], key: InstanceKey, node: resolve_settings.Node) -> PooledInstance | None:
    """Find an instance that has these settings and belongs to this collection node."""
    return next((pooled for pooled in among if pooled.node is node and pooled.key == key), None)


def _key_of(settings: Settings, fixture: str) -> InstanceKey:
    """The settings that distinguish instances: without the time limit, and with the path of the broker."""
    return InstanceKey(
        dataclasses.replace(with_broker_path(settings), timeout=0.0), "" if settings.restore else fixture
    )
