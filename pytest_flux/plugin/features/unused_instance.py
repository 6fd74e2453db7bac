"""Report a call such as ``flux_instance(size=4)`` whose result is never used.

The call looks as if it changed the fixture, but starts another instance.
"""

from __future__ import annotations

import sys
from traceback import walk_stack
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.instance.settings import describe
from pytest_flux.plugin.instances import run
from pytest_flux.plugin.verdict.phase import Phase

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance


def pytest_flux_started_another(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch the instance until the caller is torn down."""
    run.pool_of(config).add_finalizer(UseWatch(config, instance).close)


def used_member() -> str:
    """In a function that the library has called, the method or property that the test has used.

    The result is empty if the plugin is the user, because it uses all instances for reports.
    """
    member = ""
    for frame, _ in walk_stack(sys._getframe(2)):
        module = str(frame.f_globals.get("__name__"))
        if module.startswith("pytest_flux.plugin."):
            return ""
        if not module.startswith("pytest_flux."):
            break
        member = frame.f_code.co_name
    return member


class UseWatch:
    """Notices the first use of an instance."""

    def __init__(self, config: pytest.Config, instance: FluxInstance) -> None:
        self._config = config
        self._instance = instance
        self._earlier, instance.on_use = instance.on_use, self._note_use
        config.pluginmanager.register(self)

    def _note_use(self) -> None:
        if used_member():
            self._end_watch()

    def _end_watch(self) -> bool:
        """Return whether the instance was still unused."""
        is_unused = self._instance.on_use == self._note_use
        if is_unused:
            self._instance.on_use = self._earlier
        return is_unused

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """A test that has ended early may have been about to use the instance."""
        if phase.failed:
            self._report(is_guess=True)
        elif phase.outcome == "skipped":
            self._end_watch()

    def close(self) -> None:
        """Report the instance if it is still unused."""
        self._config.pluginmanager.unregister(self)
        self._report(is_guess=False)

    def _report(self, *, is_guess: bool) -> None:
        if self._end_watch():
            settings = describe(self._instance.settings)
            fact = f"calling flux_instance() started another instance ({settings}), which was never used"
            remedy = "use the result of the call, or configure the fixture itself with @pytest.mark.flux(...)"
            findings.report(findings.Finding("unused-instance", fact, remedy, is_guess=is_guess))
