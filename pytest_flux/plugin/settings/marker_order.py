"""Order the markers of a test from the nearest to the farthest.

pytest orders only the nodes. Within a node, it lists a base class's markers before those of the subclass, and a
function's before those of ``pytest.param()``. A marker that a hook has added stays where the hook has put it: before
the declared ones if it overrides them, and after them if it is a default.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

import pytest

Node = pytest.Item | pytest.Collector


def nearest_first(node: Node, name: str) -> list[pytest.Mark]:
    """All markers of this name that apply to a node."""
    return [marker for group in groups(node, name) for marker in group]


def groups(node: Node, name: str) -> Iterator[list[pytest.Mark]]:
    """Like :func:`nearest_first`, in a list for each parameter set, function, class, module, and call of a hook."""
    for each in reversed(node.listchain()):
        own = [marker for marker in each.own_markers if marker.name == name]
        places = _declared(each) if len(own) > 1 else []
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
    declared = [marker for place in _declared(item) for marker in place]
    return [marker for marker in item.own_markers if marker.name == name and _is_in(marker, declared)]


def of_parameters(node: Node) -> list[pytest.Mark]:
    """The markers from ``pytest.param()``, of any name."""
    return list(getattr(getattr(node, "callspec", None), "marks", ()))


def _is_in(marker: pytest.Mark, others: Iterable[pytest.Mark]) -> bool:
    return any(marker is each for each in others)


def _declared(node: object) -> list[list[pytest.Mark]]:
    """The markers of each place in the source that belongs to a node, the nearest place first."""
    if isinstance(node, pytest.Function):
        return [of_parameters(node), _unpack(getattr(node.obj, "pytestmark", []))]
    if isinstance(node, pytest.Class):
        places = [_unpack(vars(base).get("pytestmark", [])) for base in node.obj.__mro__]
        if pytest.version_tuple < (7, 2):
            # These releases copy the inherited markers into the list of a decorated class.
            for index, place in enumerate(places):
                inherited = [marker for later in places[index + 1 :] for marker in later]
                place[:] = [marker for marker in place if not _is_in(marker, inherited)]
        return places
    if isinstance(node, pytest.Module):
        return [_unpack(getattr(node.obj, "pytestmark", []))]
    return []


def _unpack(pytestmark: Any) -> list[pytest.Mark]:  # noqa: ANN401 - a marker or a decorator, or a list of these
    values: list[Any] = pytestmark if isinstance(pytestmark, list) else [pytestmark]
    return [value.mark if isinstance(value, pytest.MarkDecorator) else value for value in values]
