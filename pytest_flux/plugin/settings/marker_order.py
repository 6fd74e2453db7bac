"""Order the markers of a test from the nearest to the farthest.

pytest orders only the nodes. Within a node, it lists a base class's markers before those of the subclass, and a
function's before those of ``pytest.param()``. A marker that a hook has added stays where the hook has put it: before
the declared ones if it overrides them, and after them if it is a default.

pytest also mixes the markers of all parameters. Those that we can trace to a fixture, class or module rank below the
function's markers. All others rank above them, including those from ``pytest_generate_tests``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any

import pytest

from pytest_flux.plugin.session import pytest_private

Node = pytest.Item | pytest.Collector


def nearest_first(node: Node, name: str) -> list[pytest.Mark]:
    """All markers of this name that apply to a node."""
    return [marker for group in groups(node, name) for marker in group]


def groups(node: Node, name: str) -> Iterator[list[pytest.Mark]]:
    """Like :func:`nearest_first`, in a list for each parameter set, function, class, module, and call of a hook."""
    for each in reversed(node.listchain()):
        own = [marker for marker in each.own_markers if marker.name == name]
        places = _declared(each, name) if len(own) > 1 else []
        # A hook may have removed a declared marker.
        declared = [group for place in places if (group := [marker for marker in place if _is_in(marker, own)])]
        known = [marker for group in declared for marker in group]
        for marker in own:
            if _is_in(marker, known):
                yield from declared
                declared = []
            else:
                yield [marker]


def of_function(item: pytest.Item, name: str) -> list[pytest.Mark]:
    """The markers that a test function and its parameters declare themselves."""
    declared = [marker for place in _declared(item, name) for marker in place]
    return [marker for marker in item.own_markers if marker.name == name and _is_in(marker, declared)]


def keywords_of_function(item: pytest.Item) -> set[str]:
    """The settings that the ``flux`` markers of :func:`of_function` name."""
    names: set[str] = set()
    for marker in of_function(item, "flux"):
        names.update(marker.kwargs)
        if marker.args:
            names.add("size")
    return names


def layers_of(test: pytest.Function, name: str) -> tuple[list[pytest.Mark], list[pytest.Mark], list[pytest.Mark]]:
    """The markers of a test's own parameters, of its function, and of the parameters that are declared elsewhere."""
    function = [marker for marker in _unpack(getattr(test.obj, "pytestmark", [])) if marker.name == name]
    own = [marker for marker in pytest_private.parameter_markers(test) if marker.name == name]
    outer = []
    if own:
        for marker in _of_outer_parameters(test):
            # Move only one occurrence: a parameter of the function may have the same marker.
            position = next((index for index, each in enumerate(own) if each is marker), None)
            if position is not None:
                outer.append(own.pop(position))
    return own, function, outer


def parametrized_names(marker: pytest.Mark) -> list[str]:
    """The arguments to which a ``parametrize`` marker gives values."""
    names = marker.args[0] if marker.args else marker.kwargs.get("argnames", ())
    if isinstance(names, str):
        names = names.split(",")
    return [name.strip() for name in names if name.strip()]


def _of_outer_parameters(test: pytest.Function) -> Iterator[pytest.Mark]:
    """The markers of the parameters that a test has from its fixtures, classes and module, in pytest's order."""
    marked = list(test.iter_markers_with_node("parametrize"))
    overridden = {name for _, marker in marked for name in parametrized_names(marker)}
    for name in pytest_private.parameters_of(test):
        if name not in overridden:
            nearest = reversed(pytest_private.definitions_of(test, name))
            yield from _of_selected(
                test, [name], next(filter(None, map(pytest_private.fixture_parameters, nearest)), ())
            )
    for node, marker in marked:
        if node is not test:
            values = marker.args[1] if len(marker.args) > 1 else marker.kwargs.get("argvalues")
            yield from _of_selected(test, parametrized_names(marker), values)


def _of_selected(test: pytest.Function, names: list[str], candidates: object) -> Iterator[pytest.Mark]:
    """The markers of the ``pytest.param()`` that has given a test its values for these arguments."""
    # pytest has used up an iterator.
    if isinstance(candidates, Collection):
        # Search by identity, because pytest renumbers the indices of direct parameters.
        selected = [id(pytest_private.parameters_of(test).get(name)) for name in names]
        for candidate in candidates:
            if isinstance(candidate, pytest.ParameterSet) and list(map(id, candidate.values)) == selected:
                yield from _unpack(list(candidate.marks))


def _is_in(marker: pytest.Mark, others: Iterable[pytest.Mark]) -> bool:
    return any(marker is each for each in others)


def _declared(node: object, name: str) -> list[list[pytest.Mark]]:
    """The markers of each place in the source that belongs to a node, the nearest place first."""
    if isinstance(node, pytest.Function):
        own, function, outer = layers_of(node, name)
        if not function:
            # With nothing between them, all parameters are one place, whose faults are combined.
            return [own + outer]
        return [own, function, outer]
    if isinstance(node, pytest.Class):
        return [_unpack(vars(base).get("pytestmark", [])) for base in node.obj.__mro__]
    if isinstance(node, pytest.Module):
        return [_unpack(getattr(node.obj, "pytestmark", []))]
    return []


def _unpack(pytestmark: Any) -> list[pytest.Mark]:  # noqa: ANN401 - a marker or a decorator, or a list of these
    values: list[Any] = pytestmark if isinstance(pytestmark, list) else [pytestmark]
    return [value.mark if isinstance(value, pytest.MarkDecorator) else value for value in values]
