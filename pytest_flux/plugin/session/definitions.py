"""What the name of a fixture means for a test. Several definitions can have the name, and several can be set up."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from pytest_flux.plugin.session import pytest_private


def in_effect(item: pytest.Item, name: str) -> Iterator[pytest.FixtureDef[object]]:
    """The nearest definition, followed by those that it wraps by requesting its own name."""
    for definition in reversed(pytest_private.definitions_of(item, name)):
        yield definition
        if name not in pytest_private.arguments_of(definition):
            return


def with_dependencies(item: pytest.Item, names: Iterable[str]) -> set[str]:
    """These fixtures, and all that they request as arguments, directly or indirectly."""
    found: set[str] = set()
    pending = list(names)
    while pending:
        name = pending.pop()
        if name not in found:
            found.add(name)
            pending += [argument for each in in_effect(item, name) for argument in pytest_private.arguments_of(each)]
    return found


def has_flux_fixture(item: pytest.Item) -> bool:
    """Whether a test gets a fixture of this package. A suite's own fixture with the same name does not count."""
    used = (each for name in pytest_private.requested_fixtures(item) for each in in_effect(item, name))
    return any(pytest_private.module_of(each).startswith("pytest_flux.") for each in used)


def instance_keywords(definition: pytest.FixtureDef[object]) -> dict[str, Any] | None:
    """The keywords of ``flux_instance``, or of a fixture from ``pytest_flux.flux_instance()``; None for others."""
    function = inspect.unwrap(pytest_private.function_of(definition))
    if pytest_private.name_of(definition) == "flux_instance" and function.__module__ == "pytest_flux.plugin":
        return {}
    return getattr(function, "flux_keywords", None)


def override_of(item: pytest.Item, definition: pytest.FixtureDef[object]) -> pytest.FixtureDef[object] | None:
    """The instance fixture that overrides this definition, if any. Any other fixture may pass its value on."""
    for nearer in reversed(pytest_private.definitions_of(item, pytest_private.name_of(definition))):
        if nearer is definition:
            return None
        if instance_keywords(nearer) is not None:
            return nearer
    return None


def is_other_import(first: pytest.FixtureDef[object], second: pytest.FixtureDef[object]) -> bool:
    """Whether these are two definitions that pytest has made of one instance fixture, under the same name."""
    if first is second or pytest_private.name_of(first) != pytest_private.name_of(second):
        return False
    functions = [inspect.unwrap(pytest_private.function_of(each)) for each in (first, second)]
    return functions[0] is functions[1] and instance_keywords(first) is not None
