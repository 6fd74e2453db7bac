"""Name ``flux_isolate`` once, in a run that starts instances while its tests can also reach the user's own Flux."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.instance.attached import AttachedLifecycle
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.settings import interface, options

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_IS_CHECKED = pytest.StashKey[bool]()
_REMEDY = "set flux_isolate = true in the ini file, or false if the suite uses that instance on purpose"


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Check at the first instance of the process that is not the user's own."""
    lifecycle = instance.lifecycle
    if _IS_CHECKED in config.stash or (isinstance(lifecycle, AttachedLifecycle) and not lifecycle.is_ours):
        return
    config.stash[_IS_CHECKED] = True
    # The tests of such a session never leave its instance.
    if interface.is_given(config, "isolate") or options.value_of(config, "environ") == "session":
        return
    if uri := users_flux.default_uri(config):
        fact = f"code outside environ() and run() reaches your own instance at {uri}, and can cancel its jobs"
        findings.report(findings.Finding("not-isolated", fact, _REMEDY))
