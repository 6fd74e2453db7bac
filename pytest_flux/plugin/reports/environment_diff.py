"""Explain a failed comparison of environments. pytest's own explanation would list the value of every variable."""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping
from typing import Any

from pytest_flux.protocol.hidden_values import Environment, Items


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    """Return the differences, or None if the comparison involves none of our environments."""
    if op in ("in", "not in") or not any(isinstance(side, (Environment, Items)) for side in (left, right)):
        return None
    first, second = _variables(left), _variables(right)
    if first is None or second is None:
        # Any explanation replaces that of pytest, which would iterate over the values.
        return [f"{_describe(left)} {op} {_describe(right)}"]
    return [f"{_describe(left)} {op} {_describe(right)}", *_differences(op, first, second)]


def _variables(side: object) -> dict[Any, Any] | None:
    return dict(side) if isinstance(side, (Mapping, ItemsView)) else None


def _describe(side: object) -> str:
    variables = _variables(side)
    return repr(side) if variables is None else f"<environment of size {len(variables)}>"


def _differences(op: str, left: dict[Any, Any], right: dict[Any, Any]) -> Iterator[str]:
    """Show values only if they differ: then the test has set the variable, or expects something of it."""
    for name, value in left.items():
        if name in right and value != right[name]:
            yield f"{name}: {value!r} != {right[name]!r}"
    if op not in (">=", ">") and (names := left.keys() - right.keys()):
        yield f"only on the left: {', '.join(sorted(map(str, names)))}"
    if op not in ("<=", "<") and (names := right.keys() - left.keys()):
        yield f"only on the right: {', '.join(sorted(map(str, names)))}"
    if left == right:
        yield "both have the same variables and values"
