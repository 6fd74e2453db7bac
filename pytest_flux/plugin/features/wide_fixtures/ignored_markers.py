"""Report a marker that has no effect, because all instances of its test come from the factory in wide fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux.findings import Finding
from pytest_flux.instance.setting_table.table import OF_TEST
from pytest_flux.plugin.features.wide_fixtures import notices
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.settings import marker_order, markers, resolve_settings
from pytest_flux.plugin.settings.resolve_settings import FRESH

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.verdict.phase import Phase

_REMEDY = "get the instance from a pytest_flux.flux_instance(scope=...) fixture, which follows markers"


def pytest_flux_add_facts(phase: Phase) -> None:
    """Compare after the call, because the test may start or request further instances."""
    if not phase.is_test_call or phase.outcome == "skipped":
        return
    used = used_instances.held_by(phase.item, with_enclosing=False)
    callers = {pooled: pooled.request for pooled in used if pooled.request and pooled.request.scope != "function"}
    if not used or any(pooled.keywords is None or pooled not in callers for pooled in used):
        return
    # No fixture of this test has checked its markers.
    with suppress(pytest.UsageError):
        ignored = dict(_ignored(phase.item, callers))
        if not ignored:
            return
        # The marker of a class or module may be meant for its other tests.
        is_guess = marker_order.keywords_of_function(phase.item).isdisjoint(ignored)
        keywords = ", ".join(f"{name}={value!r}" for name, value in ignored.items())
        for request in callers.values():
            fact = f"the marker's {keywords} does not apply to flux_instance_factory() in {notices.describe(request)}"
            notices.report_once(request, Finding("marker-ignored", fact, _REMEDY, is_guess=is_guess))


def _ignored(item: pytest.Item, callers: dict[PooledInstance, pytest.FixtureRequest]) -> Iterator[tuple[str, object]]:
    """The keywords of the test's markers that no instance has, and that no call overrides."""
    marked, variant = resolve_settings.marked(item), markers.variant_of(item)
    if variant.get(FRESH, marked.get(FRESH)) and all(pooled.scope != "function" for pooled in callers):
        yield FRESH, True
    settled = {setting.name for setting in OF_TEST}
    for pooled, request in callers.items():
        # The markers of the fixture's own class or module have applied, even if a hook has changed their values.
        inherited = resolve_settings.marked(request.node)
        settled.update(pooled.keywords or (), (name for name in inherited if inherited[name] == marked.get(name)))
    for name in (name for name in marked if name not in settled):
        value, needs = variant.get(name, marked[name]), resolve_settings.of_item(item)
        normal = value if needs is None else getattr(needs.settings, name)
        instances = [*(pooled.instance for pooled in callers), *used_instances.instances_of(item)]
        if not any(_has(instance, name, normal) for instance in instances):
            yield name, value


def _has(instance: FluxInstance, name: str, value: object) -> bool:
    if name == "broker" and value in ("auto", instance.lifecycle.engine()):
        return True
    return getattr(instance.settings, name, None) == value
