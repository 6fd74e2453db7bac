"""Report a test that may have used the instance in which pytest runs instead of its own.

Outside ``environ()``, the tested code gets the FLUX_URI that pytest has inherited. On a laptop it fails; inside an
allocation it submits real jobs, and passes. We cannot see that happen, because the enclosing instance is not ours to
query. But we can see that the test has never passed on the address of its own instance.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.plugin.features.unused_instance import used_member
from pytest_flux.plugin.instances import users
from pytest_flux.plugin.instances.sharing.roles import Role
from pytest_flux.plugin.session import users_flux
from pytest_flux.plugin.settings import options
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.verdict.phase import Phase

_NAME = "flux-enclosing-instance"
_TIMEOUT = 2.0
_PASSIVE = frozenset(
    """
    __enter__ __exit__ __repr__ clock faults is_running jobs log program rejections settings size start stop wait_all
    """.split()
)
"""The members that a test also uses if it has forgotten ``environ()``, to prepare or to look at the result."""
_REMEDY = "run the tested code inside `with flux_instance.environ():`, or pass --flux-environ=test"


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch tests from now on, if pytest runs inside an instance."""
    uri = users_flux.inherited_uri(config)
    if uri and options.value_of(config, "environ") == "no":
        plugin = config.pluginmanager.get_plugin(_NAME)
        if plugin is None:
            config.pluginmanager.register(plugin := EnclosingInstance(uri), _NAME)
        plugin.add(instance)


class EnclosingInstance:
    """Notices whether the current test uses any of its instances."""

    def __init__(self, uri: str) -> None:
        self._uri = uri
        self._has_started = self._has_used = False

    def add(self, instance: FluxInstance) -> None:
        """Watch an instance that has just started. It may have stopped again when the report is made."""
        self._has_started = True
        if instance.on_use is None:
            instance.on_use = self._note_use

    def pytest_flux_before_setup(self) -> None:
        """Start again for each test."""
        self._has_started = self._has_used = False

    def _note_use(self) -> None:
        if not self._has_used and (member := used_member()) and member not in _PASSIVE:
            self._has_used = True

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Report a failed test too, because its jobs have still gone to the user's instance."""
        if not phase.is_test_call or phase.outcome == "skipped" or self._has_used:
            return
        # The jobs in an instance beneath an override may be those of earlier tests.
        item = phase.item
        beneath = [held.instance for held in users.held_by(item) if users.role_of(held, item) is Role.CHECKED]
        instances = [each for each in users.instances_of(item) if each not in beneath]
        is_exposed = os.environ.get("FLUX_URI") == self._uri and all(each.uri != self._uri for each in instances)
        if is_exposed and (instances or self._has_started) and all(map(_has_no_jobs, instances)):
            fact = "the test never used its own instance, and FLUX_URI names the enclosing one, in which pytest runs"
            findings.report(findings.Finding("enclosing-instance", fact, _REMEDY))


def _has_no_jobs(instance: FluxInstance) -> bool:
    """The tested code may have got the address from a fixture that an earlier test has set up."""
    with suppress(OSError), instance.lifecycle.history.answering_within(_TIMEOUT):
        return not instance.jobs
    return True
