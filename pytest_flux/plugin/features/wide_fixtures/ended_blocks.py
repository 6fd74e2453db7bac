"""Keep a teardown from the user's Flux after the ``environ()`` block that its fixture relied on has ended.

A wide fixture can use the block of another one, the *holder*, without requesting it. pytest tears it down first, so
its cleanup is inside the block too. But if the holder is set up again, the order is reversed, and a
`flux cancel --all` would reach the enclosing instance. Repeating or reordering fixtures would break correct suites,
so such a teardown gets a dead address instead.
"""

from __future__ import annotations

from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakKeyDictionary

import pytest

from pytest_flux.environment import dead_uri, environ_changes
from pytest_flux.environment.login_node import SYSTEM_URI, instance_uri
from pytest_flux.instance import environ_blocks
from pytest_flux.instance.setting_table.table import SCOPES
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current, users_flux
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance


class _Environment(NamedTuple):
    """The address in ``os.environ``, and the open blocks. A fixture may also set the variables without a block."""

    uri: str
    blocks: frozenset[object]


def _present() -> _Environment:
    return _Environment(instance_uri(os.environ), frozenset(environ_changes.open_blocks()))


class _Holder(NamedTuple):
    """The instance that a fixture has entered (None for a nested one), its address then, and the new blocks."""

    instance: FluxInstance | None
    uri: str
    blocks: frozenset[object]

    def has_address(self, uri: str) -> bool:
        """A restart changes the address."""
        return uri == self.uri or (
            self.instance is not None and self.instance.is_running and uri == self.instance.uri
        )


class _Reliance(NamedTuple):
    """The address with which a fixture was set up, and the holders that should outlive it."""

    uri: str
    holders: set[pytest.FixtureRequest]


@dataclass
class _Fixtures:
    before_setup: dict[pytest.FixtureRequest, _Environment] = field(default_factory=dict)
    holders: dict[pytest.FixtureRequest, _Holder] = field(default_factory=dict)
    relying: WeakKeyDictionary[pytest.FixtureRequest, _Reliance] = field(default_factory=WeakKeyDictionary)


_FIXTURES = pytest.StashKey[_Fixtures]()


def _fixtures_of(config: pytest.Config) -> _Fixtures:
    return config.stash.setdefault(_FIXTURES, _Fixtures())


# -- setups


@pytest.hookimpl(trylast=True)
def pytest_flux_before_wide_fixture(request: pytest.FixtureRequest) -> None:
    """Save the environment. The caller of ``getfixturevalue()`` may already have opened its block."""
    caller = current.current_request(request.config)
    if caller is not None and caller.scope != "function":
        _note_if_holder(caller)
    _fixtures_of(request.config).before_setup[request] = _present()


def pytest_flux_wide_fixture_ran(request: pytest.FixtureRequest) -> None:
    """Record the blocks inside which the fixture was set up."""
    fixtures, present = _fixtures_of(request.config), _present()
    _note_if_holder(request)
    fixtures.before_setup.pop(request, None)
    around = [other for other, holder in fixtures.holders.items() if holder.blocks <= present.blocks]
    if holders := {other for other in around if other is not request and _is_as_wide(other, request)}:
        fixtures.relying[request] = _Reliance(present.uri, holders)


def _note_if_holder(request: pytest.FixtureRequest) -> None:
    fixtures, present = _fixtures_of(request.config), _present()
    # This plugin is registered during the setup that starts the first instance.
    before = fixtures.before_setup.get(request, _Environment("", frozenset()))
    instance, opened = _instance_at(request.config, present.uri), present.blocks - before.blocks
    if opened or (instance is not None and present.uri != before.uri):
        fixtures.holders[request] = _Holder(instance, present.uri, opened)
        request.addfinalizer(partial(fixtures.holders.pop, request, None))


def _instance_at(config: pytest.Config, uri: str | None) -> FluxInstance | None:
    return next((each for each in used_instances.running(config) if each.uri == uri), None)


def _is_as_wide(holder: pytest.FixtureRequest, other: pytest.FixtureRequest) -> bool:
    # Packages and classes can be nested.
    return SCOPES.index(holder.scope) > SCOPES.index(other.scope) or holder.node in other.node.listchain()


# -- teardowns


def is_outside(request: pytest.FixtureRequest) -> bool:
    """Whether a block that the fixture has relied on has ended without a successor."""
    fixtures, uri = _fixtures_of(request.config), instance_uri(os.environ)
    if request not in fixtures.relying or fixtures.relying[request].holders <= fixtures.holders.keys():
        return False
    return not any(holder.has_address(uri) for other, holder in fixtures.holders.items() if other is not request)


def hiding_users_flux(request: pytest.FixtureRequest) -> AbstractContextManager[None]:
    """Surround the teardown of a fixture that :func:`is_outside` its block."""
    config = request.config
    original = _socket_of(config, _fixtures_of(config).relying[request].uri)

    def must_hide(uri: str | None) -> bool:
        # The setup may have had the user's address too: on purpose, or from the block of an attached instance.
        if _socket_of(config, uri) == original:
            return False
        if environ_changes.open_blocks():
            # The end of a patch can bring the user's address back. Any other is the block's own, or nested in it.
            users_socket = _socket_of(config, users_flux.default_uri(config))
            return bool(users_socket) and _socket_of(config, uri or os.environ.get(SYSTEM_URI)) == users_socket
        instance = _instance_at(config, uri)
        is_ours = instance is not None and not instance.lifecycle.history.is_foreign
        return not is_ours and users_flux.is_reachable_through(config, uri)

    return environ_blocks.hiding(must_hide, dead_uri.BLOCK_ENDED)


def _socket_of(config: pytest.Config, uri: str | None) -> str:
    """Where this value of FLUX_URI leads; '' if nowhere."""
    uri = uri or users_flux.system_uri(config)
    return os.path.realpath(uri.removeprefix("local://")) if uri.startswith("local://") else uri
