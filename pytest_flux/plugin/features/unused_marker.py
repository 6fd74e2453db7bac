"""Report a test function whose ``flux`` marker configures an instance that the test never requests.

The marker starts nothing, so the test's commands go to whichever Flux is around. The markers of classes, modules and
hooks are defaults, which need not concern every test.
"""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.instance.setting_table.table import OF_TEST
from pytest_flux.plugin.instances import inherited_sandbox, used_instances
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.settings import marker_order

if TYPE_CHECKING:
    from pytest_flux.plugin.verdict.phase import Phase

_WITHOUT_INSTANCE = {setting.name for setting in OF_TEST} - {"fresh"}
_REMEDY = "request the fixture flux_instance"


def pytest_flux_add_facts(phase: Phase) -> None:
    """Look after the call, because the test may request a fixture by name."""
    item = phase.item
    if not phase.is_test_call or phase.outcome == "skipped" or not isinstance(item, pytest.Function):
        return
    names = _settings_of(item)
    if names and not used_instances.held_by(item, with_enclosing=False) and not _may_get_instance(item):
        keywords = ", ".join(f"{name}=" for name in names)
        fact = f"the flux marker sets {keywords}, but the test requests no instance"
        findings.report(findings.Finding("marker-without-instance", fact, _REMEDY))


def _settings_of(item: pytest.Function) -> list[str]:
    names = marker_order.keywords_of_function(item)
    if inherited_sandbox.is_inherited(item):
        names.difference_update(inherited_sandbox.NAMES)
    return sorted(names - _WITHOUT_INSTANCE)


def _may_get_instance(item: pytest.Function) -> bool:
    """Whether the test or one of the user's fixtures can get an instance on demand, as for only some parameters."""
    if "flux_instance_factory" in pytest_private.requested_fixtures(item):
        return True
    if "request" in inspect.signature(item.obj).parameters:
        return True
    # Fixtures such as tmp_path have a request too.
    return any(
        "request" in pytest_private.arguments_of(each) and not pytest_private.is_of_plugin(each)
        for each in pytest_private.fixture_definitions(item)
    )
