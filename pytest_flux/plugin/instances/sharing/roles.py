"""The role of each instance in a test, if several live instance fixtures have the same name.

pytest makes a new definition for each override of a fixture, and also for each module that imports it. A cached wide
fixture keeps the instance that it has received, although the name now means another one. So we record what each wide
fixture has received, and decide as follows:

* Checks and reports cover every instance that the test has through such a fixture.
* A true override keeps FLUX_URI and the marker's faults for itself.
* Among imports of one fixture, these go to the test's own import, or if nothing takes that, to the one that is held.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum, auto
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.plugin.session import definitions, pytest_private
from pytest_flux.plugin.session.state import state_of

if TYPE_CHECKING:
    import pytest

    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

    _Definition = pytest.FixtureDef[object]


class Role(Enum):
    """What an instance gets from a test."""

    UNUSED = auto()
    CHECKED = auto()
    """Only checks and reports."""
    SECONDARY = auto()
    """Also the marker's faults, as optional ones."""
    PRIMARY = auto()
    """Everything, including FLUX_URI."""


class Roles:
    """The fixtures that tests and wide fixtures have received."""

    def __init__(self, config: pytest.Config) -> None:
        self._state = state_of(config)
        # For each live wide fixture, oldest first: all that it has received, directly or indirectly.
        self._received: dict[_Definition, set[_Definition]] = {}
        # The arguments of getfixturevalue(), by the wide fixture that is being set up, or under None for the test.
        self._lookups: dict[pytest.FixtureRequest | None, list[str]] = {}

    def begin_test(self) -> None:
        """Forget the lookups of the previous test."""
        self._lookups.clear()

    def note_lookup(self, request: pytest.FixtureRequest, name: str) -> None:
        """Record a lookup by the user's code. pytest itself also looks up the arguments of cached fixtures."""
        state = self._state
        if request in state.requests and request.scope != "function":
            self._lookups.setdefault(request, []).append(name)
        elif request in state.definitions or (state.is_called and request.fixturename is None):
            self._lookups.setdefault(None, []).append(name)

    def note_setup(self, request: pytest.FixtureRequest) -> None:
        """Record what a wide fixture has received, until its teardown."""
        if (item := self._state.item) is not None:
            definition = self._state.definitions[request]
            names = [*pytest_private.arguments_of(definition), *self._lookups.pop(request, ())]
            self._received[definition] = self._reached(item, names)
            request.addfinalizer(partial(self._received.pop, definition, None))

    def of(self, pooled: PooledInstance, item: pytest.Item) -> Role:
        """The role of an instance in a test that requests the name of its fixture."""
        if pooled.request is None or pooled.scope == "function":
            return Role.PRIMARY
        definition = self._state.definitions[pooled.request]
        own = definitions.override_of(item, definition) or definition
        # Copy the keys, because the thread that watches for stuck tests asks too.
        imports = [each for each in list(self._received) if definitions.is_other_import(each, own)]
        if definition is own and not imports:
            return Role.PRIMARY

        arguments, lookups = pytest_private.argument_fixtures(item), self._lookups.get(None, [])
        taken = self._reached(item, [*pytest_private.direct_fixtures(item), *lookups])
        of_arguments = self._reached(item, [*arguments, *lookups])
        # Such a test may still take its own import, after its faults have been planned.
        may_look_up = "request" in arguments or any(map(_can_look_up, of_arguments))
        candidates = [each for each in imports if each in of_arguments]
        if not may_look_up:
            candidates += [each for each in imports if each in taken]
        # A fixture can wrap the one that it overrides by looking up its own name.
        is_own_taken = own in taken or pooled.fixture in lookups
        primary = candidates[0] if candidates and not is_own_taken else own

        if definition is primary:
            return Role.PRIMARY
        if definition is own:
            return Role.SECONDARY if may_look_up else Role.CHECKED
        if definition in imports and definition in of_arguments:
            return Role.SECONDARY
        return Role.CHECKED if definition in taken else Role.UNUSED

    def _reached(self, item: pytest.Item, names: Iterable[str]) -> set[_Definition]:
        """The fixtures with these names, and all that they have received, or will receive in their setup."""
        found: set[_Definition] = set()
        pending = list(names)
        while pending:
            for definition in definitions.in_effect(item, pending.pop()):
                if (received := self._received.get(definition)) is not None:
                    found |= {definition, *received}
                    break
                if definition not in found:
                    found.add(definition)
                    pending += pytest_private.arguments_of(definition)
        return found


def _can_look_up(definition: _Definition) -> bool:
    """Whether a fixture may give the test a function that calls ``getfixturevalue()``."""
    has_request = "request" in pytest_private.arguments_of(definition)
    return has_request and definition.scope == "function" and not pytest_private.is_of_plugin(definition)
