"""The settings of a test itself, such as ``stall_timeout``. They need no instance."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest

from pytest_flux.instance.setting_table.table import KEYWORDS
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import marker_order, options, paths

__tracebackhide__ = is_plain

FIXTURE = "flux_instance"


class Variant(dict[str, Any]):
    """A parameter of the fixture that we have generated from the lists in a test's markers."""


def value_for(node: pytest.Item | pytest.Collector, name: str) -> Any:  # noqa: ANN401 - depends on the setting
    """The value in the nearest marker, else that of the run. Raises UsageError.

    The values of a repeatable setting accumulate instead: those of the run come first, and the nearest last.
    """
    setting = KEYWORDS[name]
    of_run = options.value_of(node.config, name) if setting.group else setting.default
    values = [marker.kwargs[name] for marker in marker_order.nearest_first(node, "flux") if name in marker.kwargs]
    if not values:
        return of_run
    try:
        if setting.kind.is_repeatable:
            return (*of_run, *(each for value in reversed(values) for each in setting.check(value)))
        value = variant_of(node).get(name, values[0]) if setting.kind.parametrizes(values[0]) else values[0]
        return setting.check(paths.of_keyword(setting, value, node))
    except ValueError as error:
        raise pytest.UsageError(f"flux: {node.nodeid}: {error}") from None


def parameter_of(node: pytest.Item | pytest.Collector, fixture: str) -> object:
    """The parameter that a test has for a fixture; None if it has none."""
    return without_overridden(pytest_private.parameters_of(node).get(fixture), node)


def without_overridden(parameter: object, node: pytest.Item | pytest.Collector) -> object:
    """Remove the values from a Variant that the marker of a ``pytest.param()`` sets, if that one is nearer."""
    if not isinstance(parameter, Variant) or not isinstance(node, pytest.Function):
        return parameter
    own, function, outer = map(_keywords_of, marker_order.layers_of(node, "flux"))
    overridden = own | (outer - function)
    return {name: value for name, value in parameter.items() if name not in overridden}


def _keywords_of(markers: list[pytest.Mark]) -> set[str]:
    names = {name for marker in markers for name in marker.kwargs}
    if any(marker.args for marker in markers):
        names.add("size")
    return names


def variant_of(node: pytest.Item | pytest.Collector) -> Mapping[str, Any]:
    """The values that this run of a test has for the lists in its markers."""
    variant = parameter_of(node, FIXTURE)
    return variant if isinstance(variant, Mapping) else {}
