"""Enter ``environ()`` for each test that has an instance.

The block begins as soon as the test has the instance, and ends in step with its fixtures, so that it nests with their
changes to ``os.environ``. Fixtures of wide scope stay outside: the end of the block would undo their changes to PATH.

The test has not asked for this block, so the explicit choices of its fixtures come first: another instance that one
of them has entered, and a `flux` of their own on PATH.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from itertools import takewhile
from typing import TYPE_CHECKING

import pytest

from pytest_flux.environment import child_environment, dead_uri, environ_changes
from pytest_flux.environment.login_node import instance_uri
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
    """The environment of one instance, until :attr:`stack` is closed."""

    def __init__(self, config: pytest.Config, instance: FluxInstance, *, is_alive: bool) -> None:
        self._config = config
        self._instance = instance
        self.stack = ExitStack()
        if is_alive:
            self._enter()
        else:
            # The commands of the remaining steps must fail, and not reach an enclosing instance.
            self.stack.enter_context(pytest.MonkeyPatch.context()).setenv("FLUX_URI", dead_uri.STOPPED)
        self._run = instance.lifecycle.run
        self._entered_with = instance.settings if is_alive else None

    def _enter(self) -> None:
        mocks = _directory_of_mock(self._config)
        self.stack.enter_context(self._instance.environ())
        environ_changes.open_blocks[-1].is_implicit = True
        self.stack.enter_context(pytest.MonkeyPatch.context()).setenv(environ_changes.IMPLICIT, "1")
        if mocks is not None:
            child_environment.contribute(os.environ, "flux", mocks)

    def follow_restart(self) -> None:
        """Enter an instance that was stopped or has new settings, unless the test has chosen another address."""
        instance = self._instance
        # An open block follows any other restart by itself.
        if instance.lifecycle.run is self._run or instance.settings == self._entered_with:
            return
        if instance_uri(os.environ) in (dead_uri.STOPPED, instance.uri):
            # Both blocks end together, so the first also undoes what the second would restore.
            self._enter()
            self._run, self._entered_with = instance.lifecycle.run, instance.settings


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
        self._entered: dict[PooledInstance, _Block] = {}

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
            self.pytest_flux_provided(pooled)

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
            elif not pooled.broken:
                # The test has received a stopped instance. A broken one is being replaced by the pool.
                self.pytest_flux_provided(pooled)

    def pytest_flux_provided(self, pooled: PooledInstance) -> None:
        """Enter an instance, unless the test is inside a better one, or this is not the test's own code."""
        state = state_of(self._config)
        is_better = pooled.name == resolve_settings.FIXTURE or not any(map(self._is_primary, self._entered))
        if pooled in self._entered or not is_better or not self._is_primary(pooled) or state.is_teardown:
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
            block = self._entered[pooled] = _Block(self._config, pooled.instance, is_alive=is_alive)
            block.stack.callback(self._entered.pop, pooled)
            owner.addfinalizer(block.stack.close)

    def _has_fixture_chosen(self, pooled: PooledInstance) -> bool:
        """Whether a fixture has entered one of the test's instances, or has set the address of another one."""
        item, enclosing = current.current_item(self._config), run.pool_of(self._config).enclosing
        if item is None:
            return False
        instances = [each for each in users.instances_of(item) if enclosing is None or each is not enclosing.instance]
        if environ_changes.open_blocks:
            newest = environ_changes.open_blocks[-1]
            if not newest.is_implicit and any(newest.lifecycle is each.lifecycle for each in instances):
                return True
        others = {each.uri for each in instances if each is not pooled.instance and each.lifecycle.pid is not None}
        return bool(others) and instance_uri(environ_changes.outside_blocks()) in others
