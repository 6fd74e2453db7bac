"""The fixtures of wide scope that hold instances, and whether they suit the current test. See ``pool.py``.

A fixture is checked once per test: before the set-up if the test declares it, and otherwise at the moment when
something calls ``getfixturevalue()`` for it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import pytest

from pytest_flux.instance.setting_table.table import SCOPES
from pytest_flux.plugin.instances.broker_choice import with_preference
from pytest_flux.plugin.instances.sharing.roles import Roles
from pytest_flux.plugin.session import current, definitions, pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import resolve_settings
from pytest_flux.plugin.settings.resolve_settings import InstanceRequirements

__tracebackhide__ = is_plain
_NO_PARAMETER = object()


def package_of(item: pytest.Item) -> pytest.Collector:
    """The innermost package of a test, or else the session."""
    return item.getparent(pytest.Package) or item.session


class WideFixture:
    """A fixture of wide scope that is set up, or whose set-up has failed.

    ``requirements_of`` tells what a test needs from the fixture. ``requirements`` is the answer for the test
    ``item``; None if no further test may use the result. If ``package`` is given, the fixture serves only the tests
    that are directly in it.
    """

    def __init__(
        self,
        request: pytest.FixtureRequest,
        requirements_of: Callable[[pytest.Item], InstanceRequirements | None],
        item: pytest.Item,
        package: pytest.Collector | None = None,
    ) -> None:
        self.name = request.fixturename or resolve_settings.FIXTURE
        self.request = request
        self.package = package
        self._requirements_of = requirements_of
        self.requirements = self._current_requirements(item)

    def _current_requirements(self, item: pytest.Item) -> InstanceRequirements | None:
        requirements = self._requirements_of(item)
        return requirements and requirements._replace(settings=with_preference(requirements.settings, item.config))

    def suits(self, item: pytest.Item) -> bool:
        """Whether a test can use the fixture as it is set up now."""
        if self.package is not None and self.package is not package_of(item):
            return False
        requirements = self._current_requirements(item)
        return requirements is not None and not requirements.is_fresh and requirements == self.requirements


class _Computation(WideFixture):
    """A fixture whose settings are functions of its request. pytest does not track the fixtures that these use."""

    def __init__(self, request: pytest.FixtureRequest, item: pytest.Item) -> None:
        super().__init__(request, lambda _: None, item)
        self.used: set[str] = set()
        self._parameters = pytest_private.parameters_of(item)

    def suits(self, item: pytest.Item) -> bool:
        """Whether a test has the same parameters for the fixtures that the functions have used."""
        declared = self.used.intersection(getattr(item, "fixturenames", ()))
        # If the test gives a name a narrower scope, as `parametrize` does, the functions could not request it.
        narrower = SCOPES[: SCOPES.index(self.request.scope)]
        if any(each.scope in narrower for name in declared for each in definitions.in_effect(item, name)):
            return True
        old, new = self._parameters, pytest_private.parameters_of(item)
        return all(_is_same(old.get(name, _NO_PARAMETER), new.get(name, _NO_PARAMETER)) for name in declared)


def _is_same(old: object, new: object) -> bool:
    """Compare parameters as pytest does. The comparison of arrays has no truth value."""
    with suppress(ValueError, RuntimeError):
        return old is new or bool(old == new)
    return False


class WideFixtures:
    """The wide fixtures of a process. ``prepare`` makes the instances of the named fixtures ready for a test."""

    def __init__(self, config: pytest.Config, roles: Roles, prepare: Callable[[pytest.Item, set[str]], None]) -> None:
        self._config = config
        self._roles = roles
        self._prepare = prepare
        self._fixtures: list[WideFixture] = []
        self._computing: list[_Computation] = []
        # The fixtures that have ever been added, and those that have been checked for the current test.
        self._names: set[str] = set()
        self._checked: set[str] = set()
        # The arguments that we have added to fixtures, each with the definition that the name meant at the time.
        self._arguments: dict[tuple[object, str], object] = {}

    def add(self, fixture: WideFixture) -> None:
        """Keep a fixture that is being set up, until it is torn down."""
        if not self._names:
            pytest_private.watch_lookups(self._config, self._before_lookup)
        self._names.add(fixture.name)
        self._checked.add(fixture.name)
        self._fixtures.append(fixture)
        fixture.request.addfinalizer(partial(self._fixtures.remove, fixture))
        if fixture.package is not None:
            fixture.package.addfinalizer(partial(self._tear_down_one, fixture))
        self._add_dependents(fixture)

    @contextmanager
    def computing_settings(self, request: pytest.FixtureRequest, item: pytest.Item) -> Iterator[None]:
        """Let a fixture follow the parameters of the fixtures that are requested in this block, even if it fails."""
        fixture = _Computation(request, item)
        self.add(fixture)
        self._computing.append(fixture)
        try:
            yield
        finally:
            self._computing.remove(fixture)
            fixture.used = definitions.with_dependencies(item, fixture.used)

    def end_latest_with_test(self) -> None:
        """Tear down the fixture that was added last after the current test. Its markers alone may not show that."""
        fixture = self._fixtures[-1]
        if fixture.requirements is not None:
            fixture.requirements = fixture.requirements._replace(is_fresh=True)

    def begin_test(self, item: pytest.Item) -> None:
        """Check the fixtures that a test declares."""
        self._checked.clear()
        self._roles.begin_test()
        for (definition, name), meant in self._arguments.items():
            # This test may override the name, even with a narrower scope.
            is_same = pytest_private.definition_of(item, name) is meant
            pytest_private.set_argument(definition, name, is_requested=is_same)
        self._check(item, set(getattr(item, "fixturenames", ())))

    def end_test(self) -> None:
        """Tear down the fixtures whose instance was for one test only."""
        self._tear_down(
            [
                fixture
                for fixture in self._fixtures
                if fixture.requirements is not None and fixture.requirements.is_fresh
            ]
        )

    def _check(self, item: pytest.Item, names: set[str]) -> None:
        self._checked |= names
        self._tear_down([fixture for fixture in self._fixtures if fixture.name in names and not fixture.suits(item)])
        self._prepare(item, names)

    def _tear_down(self, fixtures: list[WideFixture]) -> None:
        # Go on after an error, as pytest does.
        with ExitStack() as stack:
            for fixture in reversed(fixtures):
                stack.callback(self._tear_down_one, fixture)

    def _tear_down_one(self, fixture: WideFixture) -> None:
        # A fixture has an entry for each of its instances, and its teardown removes them all.
        if fixture in self._fixtures:
            current.tear_down(fixture.request)

    def _before_lookup(self, request: pytest.FixtureRequest, name: str) -> None:
        self._roles.note_lookup(request, name)
        for computation in self._computing:
            computation.used.add(name)
        item = current.current_item(self._config)
        if name not in self._names or item is None or current.is_teardown(self._config):
            return
        if name not in self._checked:
            self._check(item, {name})
            pytest_private.repeat_lookup(item, request, name)
        else:
            self._config.hook.pytest_flux_requested_again()
        for fixture in self._fixtures:
            if fixture.name == name:
                self._add_dependents(fixture)

    def _add_dependents(self, fixture: WideFixture) -> None:
        """Let the wide fixtures that are being set up depend on this one. pytest only does so for their arguments."""
        state = state_of(self._config)
        for request in state.requests:
            definition = state.definitions[request]
            arguments = pytest_private.arguments_of(definition)
            if request.scope != "function" and request is not fixture.request and fixture.name not in arguments:
                self._arguments[definition, fixture.name] = pytest_private.definition_of(state.item, fixture.name)
                pytest_private.set_argument(definition, fixture.name, is_requested=True)
                request.addfinalizer(partial(self._remove_argument, definition, fixture.name))
                fixture.request.addfinalizer(partial(current.tear_down, request))

    def _remove_argument(self, definition: object, name: str) -> None:
        del self._arguments[definition, name]
        pytest_private.set_argument(definition, name, is_requested=False)
