"""Plan the faults of a test's ``flux_faults`` marker. ``instances/ending.py`` ends them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

import pytest

from pytest_flux import findings
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.instances.sharing.roles import Role
from pytest_flux.plugin.session import definitions
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import marker_order

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.base import Fault
    from pytest_flux.instance.settings import Settings

__tracebackhide__ = is_plain


class Marked(NamedTuple):
    """The arguments of a test's ``flux_faults`` marker.

    ``faults`` always happen. ``kinds`` are the kinds of faults that ``--flux-bad-days`` may cause.
    """

    faults: Sequence[Fault]
    kinds: Sequence[type[Fault]]


def read_marker(item: pytest.Item) -> Marked | None:
    """Combine the ``flux_faults`` markers of the nearest place; return None if there is none. Raises UsageError."""
    nearest = next(marker_order.groups(item, "flux_faults"), None)
    if nearest is None:
        return None
    faults: list[Fault] = []
    kinds: list[type[Fault]] = []
    for marked in (_parse(item, marker) for marker in nearest):
        faults += [fault for fault in marked.faults if fault not in faults]
        kinds += [kind for kind in marked.kinds if kind not in kinds]
    return Marked(faults, kinds)


def _parse(item: pytest.Item, marker: pytest.Mark) -> Marked:
    from pytest_flux.instance.fault_injection.base import Fault

    text = ""
    kinds = marker.kwargs.get("kinds", ())
    wrong = [*(value for value in marker.args if not isinstance(value, Fault)), *(marker.kwargs.keys() - {"kinds"})]
    if wrong:
        text = f"expected a fault such as drain(rank=2, at='3m'), got {wrong[0]!r}"
    elif not isinstance(kinds, (list, tuple)) or not all(
        isinstance(kind, type) and issubclass(kind, Fault) for kind in kinds
    ):
        text = f"expected a list such as kinds=[drain, kill], got kinds={kinds!r}"
    if text:
        raise pytest.UsageError(f"flux: {item.nodeid}: pytest.mark.flux_faults: {text}")
    return Marked(marker.args, kinds)


def pytest_flux_needs_embedded(item: pytest.Item, settings: Settings) -> bool | None:
    """Choose embedded brokers if real ones cannot have a fault of the test's marker."""
    # An invalid marker fails the test when it is called.
    with suppress(pytest.UsageError):
        if (marked := read_marker(item)) and any(fault.needs_embedded_for(settings) for fault in marked.faults):
            return True
    return None


def pytest_flux_before_call(item: pytest.Item) -> None:
    """Plan the faults of the test's marker in each of its instances."""
    marked = read_marker(item)
    if marked is None or not marked.faults:
        return
    instances = used_instances.held_by(item, with_enclosing=False)
    for pooled in instances:
        role, lifecycle = used_instances.role_of(pooled, item), pooled.instance.lifecycle
        # If a secondary instance is attached or shared, it is the primary one too, which must get no fault twice.
        is_optional = role is Role.SECONDARY and lifecycle.can_be_restored and lifecycle.may_respond
        if role is not Role.PRIMARY and not is_optional:
            continue
        # With restore=False, an earlier test may have made the first use, from which times otherwise count.
        pooled.instance.faults._add(marked.faults, optional=is_optional, counts_from_now=pooled.keeps_state)
    if not instances:
        # The marker of a class or module may be meant for its other tests.
        is_guess = not (marker_order.of_function(item, "flux_faults") or definitions.has_flux_fixture(item))
        for fault in marked.faults:
            fact = f"{fault!r} never happened: the test had no instance when it started"
            findings.report(findings.Finding("missed-fault", fact, is_guess=is_guess))
