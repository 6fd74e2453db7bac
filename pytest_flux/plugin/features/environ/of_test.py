"""The rule: plain commands reach the instance that the test has started or restarted last.

The instances that a test has entered form a list, and ``os.environ`` names the last one. An instance leaves the list
at the end of its ``with`` block, or with the test or fixture that has entered it. A stop leaves it there, so that
commands fail. ``docs/architecture/environment.rst`` has the reasons.

The test has not asked for these blocks, so its explicit choices come first: a block of ``environ()``, an address in
FLUX_URI, and a `flux` of its own on PATH.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Protocol

import pytest

from pytest_flux.environment import dead_uri, environ_changes
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.standalone import StandaloneLifecycle
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.environ import unread_jobs
from pytest_flux.plugin.features.environ.implicit_block import ImplicitBlock
from pytest_flux.plugin.instances import run, used_instances
from pytest_flux.plugin.instances.sharing.roles import Role
from pytest_flux.plugin.session import current, pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

__tracebackhide__ = True


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Register the plugin, and tell it about the instance."""
    if options.value_of(config, "environ") != "no":
        activation.plugin_of(config, EnvironOfTests).follow_start(instance)


class _Owner(Protocol):
    """The test or function fixture whose code is running."""

    def addfinalizer(self, finalizer: Callable[[], object], /) -> None: ...


class _Teardown(ExitStack):
    """Stands for the fixture that is being torn down, which pytest does not name."""

    def addfinalizer(self, finalizer: Callable[[], object], /) -> None:
        self.callback(finalizer)


@dataclass(eq=False)
class _Entry:
    """An instance that ``owner`` has entered. ``requested`` is None if it has started the instance with a call."""

    instance: FluxInstance
    owner: _Owner
    requested: PooledInstance | None


def _is_of_call(pooled: PooledInstance) -> bool:
    return pooled.keywords is not None and pooled.scope == "function"


class EnvironOfTests:
    """The plugin that keeps ``os.environ`` at the last instance that the test has entered."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._entries: list[_Entry] = []
        # A block for each owner nests with the changes that fixtures make to the environment.
        self._blocks: dict[_Owner, ImplicitBlock] = {}
        self._teardown = _Teardown()
        self._offered: set[PooledInstance] = set()
        self._outer_blocks = environ_changes.open_blocks()
        self._lock = _thread.RLock()

    # -- the instances that a test requests as fixtures

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_fixture_setup(self) -> Generator[None, object, object]:
        """Enter an instance of wide scope before the first fixture of the test itself."""
        self._offer_all()
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self, item: pytest.Item) -> None:
        """Do the same for a test that has no such fixture. One that names ``flux_instance`` begins there."""
        self._offer_all()
        named = pytest_private.argument_value(item, resolve_settings.FIXTURE)
        # An override of the fixture may return the view with the owner's rights, which plain commands do not get.
        lifecycle = named.lifecycle if isinstance(named, FluxInstance) else None
        if own := [entry.instance for entry in self._entries if entry.instance.lifecycle is lifecycle]:
            self._enter(_Entry(own[0], item, None))

    def pytest_flux_requested_again(self) -> None:
        """Follow a test that looks up its own import of a fixture, after it has entered that of a cached one."""
        if not all(self._is_primary(entry.requested) for entry in self._entries if entry.requested):
            self._offered = {pooled for pooled in self._offered if pooled.scope == "function"}
            self._offer_all()

    def pytest_flux_provided(self, pooled: PooledInstance) -> None:
        """Follow a fixture or a call of the factory that has provided an instance."""
        if _is_of_call(pooled) and not current.is_in_wide_fixture(self._config):
            self._offered.add(pooled)
            self._follow_call(pooled.instance)
        else:
            self._offer(pooled)

    def _offer_all(self) -> None:
        if (item := current.current_item(self._config)) is None:
            return
        used = used_instances.held_by(item, with_enclosing=False)
        # An instance from an earlier import takes the position of the test's own, which is the newest of its name.
        positions = {pooled.fixture: position for position, pooled in enumerate(used)}
        for pooled in sorted(used, key=lambda pooled: positions[pooled.fixture]):
            self._offer(pooled)

    def _offer(self, pooled: PooledInstance) -> None:
        """Among the instances that a test requests, ``flux_instance`` comes first, and otherwise the first one."""
        owner = self._owner()
        if pooled in self._offered or owner is None or owner is self._teardown or not self._is_primary(pooled):
            return
        if not (pooled.keeps_state or (pooled.instance.is_running and pooled.is_alive())):
            return
        present = self._entries[-1].requested if self._entries else None
        is_second = pooled.name != resolve_settings.FIXTURE and present is not None and self._is_primary(present)
        # An explicit choice may end before the test begins, so offer the instance again after that.
        if is_second or self._enter(_Entry(pooled.instance, owner, pooled)):
            self._offered.add(pooled)

    def _is_primary(self, pooled: PooledInstance) -> bool:
        item = current.current_item(self._config)
        return item is None or used_instances.role_of(pooled, item) is Role.PRIMARY

    # -- the instances that a test starts

    def follow_start(self, instance: FluxInstance) -> None:
        """Follow ``pytest_flux.start()`` and restarts. The new instance of a fixture is not held yet."""
        item = current.current_item(self._config)
        if item is None:
            return
        # A broken instance is being replaced by the pool.
        held = [pooled.instance for pooled in used_instances.held_by(item, with_enclosing=False) if not pooled.broken]
        if instance in held or (isinstance(instance.lifecycle, StandaloneLifecycle) and not instance._is_owner):
            self._follow_call(instance)

    def _follow_call(self, instance: FluxInstance) -> None:
        """Enter an instance that has just started, unless that is the work of a wide fixture."""
        owner = self._owner()
        if owner is None or current.is_in_wide_fixture(self._config):
            return
        entered = [entry.instance for entry in self._entries]
        # Another thread can give the test an instance of the factory, but not take it out of a running one.
        if not current.is_thread_of_test(self._config) and (
            not instance.lifecycle.is_of_fixture or (entered and entered[-1].lifecycle.is_leader_alive())
        ):
            return
        if self._enter(_Entry(instance, owner, None)):
            unread_jobs.note_move(self._config, instance, entered)

    def pytest_flux_block_ended(self, lifecycle: Lifecycle) -> None:
        """At the end of a ``with`` block, return to the newest instance that is still entered."""
        self._leave([entry for entry in self._entries if entry.instance.lifecycle is lifecycle], self._owner())

    def pytest_flux_before_orderly_stop(self, instance: FluxInstance) -> None:
        """The brokers of another process keep running after a stop, but plain commands must fail all the same."""
        with self._lock:
            owner, is_last = self._owner(), bool(self._entries) and self._entries[-1].instance is instance
            if is_last and owner and instance.lifecycle.pid is None and not self._has_explicit_choice(instance):
                self._block_of(owner).move_nowhere(instance)

    pytest_flux_before_kill = pytest_flux_before_orderly_stop

    def pytest_flux_after_function_fixture(self, request: pytest.FixtureRequest) -> None:
        """A fixture that has stopped its instance leaves the test where it was."""
        started = [entry for entry in self._entries if entry.owner is request and entry.requested is None]
        self._leave([entry for entry in started if not entry.instance.is_running], request)
        was_outside = not self._entries and all(map(_is_of_call, self._offered))
        if was_outside and request in self._blocks:
            self._blocks[request].close()

    # -- the list

    def _owner(self) -> _Owner | None:
        """None outside the test and its function fixtures. A wide fixture that they request counts for its caller."""
        state = state_of(self._config)
        if state.is_teardown:
            return self._teardown if current.has_function_fixtures(self._config) else None
        if requests := list(takewhile(lambda request: request.scope == "function", state.requests)):
            return requests[-1]
        return state.item if state.is_called else None

    def _enter(self, entry: _Entry) -> bool:
        with self._lock:
            if self._has_explicit_choice(entry.instance):
                return False
            self._block_of(entry.owner)
            self._entries.append(entry)
            entry.owner.addfinalizer(partial(self._release, entry))
            self._move(entry.owner, entry.instance)
            return True

    def _release(self, entry: _Entry) -> None:
        # After the last entry of an owner, the end of its block restores the environment.
        has_others = any(each.owner is entry.owner and each is not entry for each in self._entries)
        self._leave([entry], entry.owner if has_others else None)

    def _leave(self, leaving: list[_Entry], owner: _Owner | None) -> None:
        with self._lock:
            last = self._entries[-1] if self._entries else None
            self._entries = [entry for entry in self._entries if entry not in leaving]
            if last is None or last not in leaving or owner is None or self._has_explicit_choice(last.instance):
                return
            if self._entries:
                self._move(owner, self._entries[-1].instance)
            elif (pool := run.pool_if_any(self._config)) is not None and pool.enclosing is not None:
                self._move(owner, pool.enclosing.instance)
            else:
                self._block_of(owner).move_nowhere(last.instance)

    def _move(self, owner: _Owner, instance: FluxInstance) -> None:
        if not any(block.is_at(instance) for block in self._blocks.values()):
            self._block_of(owner).move_to(instance)

    def _block_of(self, owner: _Owner) -> ImplicitBlock:
        if owner not in self._blocks:
            self._blocks[owner] = ImplicitBlock(self._config)
            owner.addfinalizer(lambda: self._blocks.pop(owner).close())
        return self._blocks[owner]

    # -- explicit choices

    def _has_explicit_choice(self, instance: FluxInstance) -> bool:
        """Whether the test or one of its fixtures has opened a block, or set an address, that we must leave alone."""
        item, pool = current.current_item(self._config), run.pool_if_any(self._config)
        if item is None:
            return False
        enclosing = None if pool is None or pool.enclosing is None else pool.enclosing.instance
        instances = [each for each in used_instances.instances_of(item) if each is not enclosing]
        blocks = environ_changes.open_blocks()
        if blocks and not (newest := blocks[-1]).is_implicit:
            is_of_fixture = any(newest.lifecycle is each.lifecycle for each in instances)
            if is_of_fixture or newest not in self._outer_blocks:
                return True
        if self._entries:
            uri = instance_uri(os.environ)
            # An address that the test has had before may come back at the end of a patch.
            is_ours = dead_uri.is_dead(uri) or any(block.has_seen(uri) for block in self._blocks.values())
            return bool(uri) and not is_ours
        uri = instance_uri(environ_changes.outside_blocks())
        return any(uri == each.uri for each in instances if each is not instance and each.lifecycle.pid is not None)

    def pytest_flux_before_setup(self) -> None:
        """The blocks so far are those of earlier tests, of wide fixtures, or of the session."""
        self._outer_blocks = environ_changes.open_blocks()

    def pytest_flux_wide_fixture_ran(self) -> None:
        """So are the blocks that such a fixture has opened."""
        if self._owner() is None:
            self._outer_blocks = environ_changes.open_blocks()

    # -- the teardown

    @pytest.hookimpl(tryfirst=True)
    def pytest_fixture_post_finalizer(self) -> None:
        """Leave the instances that the fixture's teardown has entered."""
        self._teardown.close()

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_after_teardown(self) -> None:
        """Forget the test."""
        self._teardown.close()
        self._offered.clear()
