"""Report a call such as ``flux_instance(size=4)`` whose result is never used.

The call looks as if it changed the fixture, but starts another instance. That is certainly a mistake if the test
discards the result, and goes on to use the instance that it had before. Otherwise, the test may only want to see that
the new instance starts, or may need it for some parameters, so the finding is a guess.
"""

from __future__ import annotations

import dis
import math
import sys
from traceback import walk_stack

import pytest

from pytest_flux import findings
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import describe
from pytest_flux.plugin.instances import run, users
from pytest_flux.plugin.session.current import current_item
from pytest_flux.plugin.verdict.phase import Phase


def watch(config: pytest.Config, instance: FluxInstance) -> None:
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


def _is_result_discarded() -> bool:
    """Whether the call of the fixture that is in progress is a statement of its own."""
    for frame, _ in walk_stack(sys._getframe()):
        if frame.f_code is FluxInstance.__call__.__code__ and (caller := frame.f_back):
            later = (each.opname for each in dis.get_instructions(caller.f_code) if each.offset > caller.f_lasti)
            return next(later, "") == "POP_TOP"
    return False


class _NextUse:
    """Notices the next use of an instance by the user's code, other than to start another one."""

    def __init__(self, instance: FluxInstance) -> None:
        self._instance = instance
        self.has_happened = False
        instance._on_use = self

    @classmethod
    def of(cls, instance: FluxInstance) -> _NextUse:
        """Several watches may be waiting for the same use."""
        return instance._on_use if isinstance(instance._on_use, cls) else cls(instance)

    def __call__(self) -> None:
        if used_member() not in ("", "__call__"):
            self.has_happened = True
            self._instance._on_use = None


def _highest_jobid(instance: FluxInstance) -> float:
    """Infinite if it is unknown."""
    lifecycle = instance.lifecycle
    return lifecycle.run.highest_jobid() if lifecycle.is_running and lifecycle.may_respond else math.inf


class UseWatch:
    """Reports a new instance that is never used."""

    def __init__(self, config: pytest.Config, instance: FluxInstance) -> None:
        self._config = config
        self._instance = instance
        self._use = _NextUse.of(instance)
        self._is_over = False
        # The instances that the test may take for the new one. Its programs show their use only by submitting jobs.
        self._others: dict[FluxInstance, tuple[_NextUse, float]] = {}
        if (item := current_item(config)) is not None and _is_result_discarded():
            for other in users.instances_of(item).keys() - {instance}:
                self._others[other] = _NextUse.of(other), _highest_jobid(other)
        config.pluginmanager.register(self)

    def _has_used_another(self) -> bool:
        return any(
            use.has_happened or jobid < _highest_jobid(other) < math.inf
            for other, (use, jobid) in self._others.items()
        )

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """A test that has ended early may have been about to use the instance."""
        if phase.outcome == "skipped":
            self._is_over = True
        elif (phase.failed or phase.is_test_call) and self._has_used_another():
            self._report(is_guess=False)
        elif phase.failed:
            self._report(is_guess=True)

    def close(self) -> None:
        """Report the instance if it is still unused."""
        self._config.pluginmanager.unregister(self)
        self._report(is_guess=True)

    def _report(self, *, is_guess: bool) -> None:
        if self._is_over or self._use.has_happened:
            return
        self._is_over = True
        settings = describe(self._instance.settings)
        fact = f"calling flux_instance() started another instance ({settings}), which was never used"
        remedy = "use the result of the call, or configure the fixture itself with @pytest.mark.flux(...)"
        findings.report(findings.Finding("unused-instance", fact, remedy, is_guess=is_guess))
