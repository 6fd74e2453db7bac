"""Faults in ordinary tests: plan those of the marker, raise their errors, and report those that never happened."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.plugin.features.bad_days import attempt
from pytest_flux.plugin.session.tracebacks import is_plain

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

__tracebackhide__ = is_plain


def plan(item: pytest.Item, instances: Iterable[FluxInstance]) -> None:
    """Plan the faults of the test's marker in each of its instances."""
    marked = attempt.marked(item)
    if marked is None or not marked.faults:
        return
    instances = list(instances)
    for instance in instances:
        instance.faults.add(*marked.faults)
    if not instances:
        for fault in marked.faults:
            fact = f"{fault!r} never happened: the test had no instance when it started"
            findings.report(findings.Finding("missed-fault", fact))


def check(item: pytest.Item, instances: Iterable[FluxInstance]) -> None:
    """After the test function has passed, raise the error of a fault or condition, unless the test has caught it."""
    code = getattr(getattr(item, "function", None), "__code__", None)
    for instance in instances:
        if instance.lifecycle.faults is not None:
            instance.lifecycle.faults.check(caught_in=code)
