"""Enter ``environ()`` for each test that has an instance.

The block begins as soon as the test has the instance, and ends in step with its fixtures, so that it nests with their
changes to ``os.environ``. Fixtures of wide scope stay outside: the end of the block would undo their changes to PATH.

The test has not asked for this block, so the explicit choices of its fixtures come first: another instance that one
of them has entered, and a `flux` of their own on PATH.

A test whose instance has stopped enters the next one that it starts, and returns when it restarts one that it has
left. Each new block nests in the old one.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from itertools import takewhile
from typing import TYPE_CHECKING

import pytest

from pytest_flux.environment import child_environment, dead_uri, environ_changes
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.instance import environ_blocks
from pytest_flux.launcher.engine import is_installed
from pytest_flux.plugin.instances import run, users
from pytest_flux.plugin.instances.sharing.roles import Role
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options, resolve_settings
from pytest_flux.system.unpatched import os, shutil

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

__tracebackhide__ = True
_PLUGIN = "flux-test-environ"


def pytest_flux_after_start(config: pytest.Config) -> None:
    """Register the plugin."""
    if not config.pluginmanager.has_plugin(_PLUGIN) and options.value_of(config, "environ") != "no":
        config.pluginmanager.register(EnvironOfTests(config), _PLUGIN)


class _Block:
    """The environment of one instance, until :attr:`stack` is closed.

    ``replaced`` has the instances whose place ``pooled`` has taken after a stop, with the oldest first.
    """

    def __init__(
        self, config: pytest.Config, pooled: PooledInstance, replaced: list[PooledInstance], *, is_alive: bool
    ) -> None:
        self._config = config
        self.pooled = pooled
        self.replaced = replaced
        self._instance = instance = pooled.instance
        self.stack = ExitStack()
        if is_alive:
            self._enter()
        else:
            # The commands of the remaining steps must fail, and not reach an enclosing instance.
            self.stack.callback(environ_blocks.override({"FLUX_URI": dead_uri.STOPPED}))
        self._run = instance.lifecycle.run
        self._entered_with = instance.settings if is_alive else None
        # A stopped instance no longer knows its address.
        self._uri = instance.uri if is_alive else dead_uri.STOPPED

    def _enter(self) -> None:
        mocks = _directory_of_mock(self._config)

        def make_environ() -> dict[str, str]:
            environ = self._instance._entered(os.environ) | {environ_changes.IMPLICIT: "1"}
            if mocks is not None:
                child_environment.contribute(environ, "flux", mocks)
            return environ

        self._instance.lifecycle.run.variables()
        self.stack.enter_context(environ_blocks.entering(self._instance.lifecycle, make_environ))

    def follow_restart(self) -> None:
        """Enter an instance that was stopped or has new settings, unless the test has chosen another address."""
        instance = self._instance
        self._uri = instance.uri
        # An open block follows any other restart by itself.
        if instance.lifecycle.run is self._run or instance.settings == self._entered_with:
            return
        if instance_uri(os.environ) in (dead_uri.STOPPED, instance.uri):
            # Both blocks end together, so the first also undoes what the second would restore.
            self._enter()
            self._run, self._entered_with = instance.lifecycle.run, instance.settings

    def gives_way_to(self, started: PooledInstance) -> bool:
        """Whether the test moves to an instance that it has started. Its own choice of an address comes first."""
        if started is self.pooled or instance_uri(os.environ) not in (dead_uri.STOPPED, self._uri):
            return False
        if environ_changes.open_blocks():
            newest = environ_changes.open_blocks()[-1]
            if not newest.is_implicit and newest.lifecycle is self._instance.lifecycle:
                return False
        return started in self.replaced or not self.pooled.is_alive()


def _directory_of_mock(config: pytest.Config) -> str | None:
    """The directory of the first `flux` on PATH, if the suite has put it there and it is no installed Flux."""
    inherited = os.fsdecode(state_of(config).search_path)
    if os.environ.get("PATH") == inherited:
        return None
    command = shutil.which("flux", path=environ_changes.outside_blocks().get("PATH", os.defpath))
    if command is None or os.path.dirname(command) in inherited.split(os.pathsep) or is_installed(command):
        return None
    return os.path.dirname(command)


class EnvironOfTests:
    """The plugin that enters the instance of ``flux_instance``, or else the test's first instance."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        # The newest block is last.
        self._blocks: list[_Block] = []

    @property
    def _entered(self) -> dict[PooledInstance, _Block]:
        """The newest block of each instance that the test has entered."""
        return {block.pooled: block for block in self._blocks}

    @pytest.hookimpl(wrapper=True, trylast=True)
    def pytest_fixture_setup(self) -> Generator[None, object, object]:
        """Enter an instance of wide scope before the first fixture of the test itself."""
        self._offer_all()
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_call(self) -> None:
        """Do the same for a test that has no such fixture."""
        self._offer_all()

    def pytest_flux_requested_again(self) -> None:
        """Follow a test that looks up its own import of a fixture, after it has entered that of a cached one."""
        if not all(map(self._is_primary, self._entered)):
            self._offer_all()

    def _is_primary(self, pooled: PooledInstance) -> bool:
        item = current.current_item(self._config)
        return item is None or users.role_of(pooled, item) is Role.PRIMARY

    def _offer_all(self) -> None:
        item = current.current_item(self._config)
        if item is None:
            return
        used = users.held_by(item, with_enclosing=False)
        # An instance from an earlier import takes the position of the test's own, which is the newest of its name.
        positions = {pooled.fixture: position for position, pooled in enumerate(used)}
        for pooled in sorted(used, key=lambda pooled: positions[pooled.fixture]):
            self._offer(pooled, is_started_by_test=False)

    def pytest_flux_after_start(self, instance: FluxInstance) -> None:
        """Follow an instance that the test or its fixture has started again."""
        item = current.current_item(self._config)
        if item is None:
            return
        for pooled in users.held_by(item, with_enclosing=False):
            if pooled.instance is not instance:
                continue
            if pooled in self._entered:
                self._entered[pooled].follow_restart()
            # A broken instance is being replaced by the pool.
            if not pooled.broken:
                self._offer(pooled, is_started_by_test=True)

    def pytest_flux_provided(self, pooled: PooledInstance) -> None:
        """Follow a fixture or a call of the factory that has provided an instance."""
        self._offer(pooled, is_started_by_test=pooled.keywords is not None and pooled.scope == "function")

    def _is_better(self, pooled: PooledInstance) -> bool:
        """Whether an instance takes precedence over those that the test has entered."""
        if pooled in self._entered:
            return False
        return pooled.name == resolve_settings.FIXTURE or not any(map(self._is_primary, self._entered))

    def _offer(self, pooled: PooledInstance, *, is_started_by_test: bool) -> None:
        """Enter an instance, unless the test is inside a better one, or this is not the test's own code."""
        state = state_of(self._config)
        if state.is_teardown:
            return
        if self._is_better(pooled):
            replaced = []
        elif is_started_by_test and self._blocks and self._blocks[-1].gives_way_to(pooled):
            newest = self._blocks[-1]
            replaced = list(takewhile(lambda each: each is not pooled, [*newest.replaced, newest.pooled]))
        else:
            return
        if not self._is_primary(pooled):
            return
        # A test may request a wide fixture while it runs. The block then belongs to the caller.
        requests = list(takewhile(lambda request: request.scope == "function", state.requests))
        owner: pytest.FixtureRequest | pytest.Item
        if requests:
            owner = requests[-1]
        elif state.is_called and state.item is not None:
            owner = state.item
        else:
            return
        if self._has_fixture_chosen(pooled):
            return
        is_alive = pooled.instance.is_running and pooled.is_alive()
        if is_alive or pooled.keeps_state:
            block = _Block(self._config, pooled, replaced, is_alive=is_alive)
            self._blocks.append(block)
            block.stack.callback(self._blocks.remove, block)
            owner.addfinalizer(block.stack.close)

    def _has_fixture_chosen(self, pooled: PooledInstance) -> bool:
        """Whether a fixture has entered one of the test's instances, or has set the address of another one."""
        item, enclosing = current.current_item(self._config), run.pool_of(self._config).enclosing
        if item is None:
            return False
        instances = [each for each in users.instances_of(item) if enclosing is None or each is not enclosing.instance]
        if environ_changes.open_blocks():
            newest = environ_changes.open_blocks()[-1]
            if not newest.is_implicit and any(newest.lifecycle is each.lifecycle for each in instances):
                return True
        others = {each.uri for each in instances if each is not pooled.instance and each.lifecycle.pid is not None}
        return bool(others) and instance_uri(environ_changes.outside_blocks()) in others
