"""Report a call such as ``flux_instance(size=4)`` whose result is never used.

The call looks as if it changed the fixture, but starts another instance. That is certainly a mistake if the test
discards the result, runs no plain command, and goes on to use the object that it had before. Otherwise, the test may
only want to see that the new instance starts, or may need it for some parameters, so the finding is a guess. We do
not see every request of the tested code, so an instance that the test has entered gets the benefit of the doubt.
"""

from __future__ import annotations

import dis
import math
import sys
from functools import partial
from traceback import walk_stack

import pytest

from pytest_flux import findings
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.instance import direct_children
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.instance.settings import describe
from pytest_flux.plugin import activation
from pytest_flux.plugin.instances import run, used_instances
from pytest_flux.plugin.instances.member_uses import MemberUses, highest_jobid
from pytest_flux.plugin.session.current import current_item
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import os


def pytest_flux_started_by_call(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch the instance until the caller is torn down."""
    activation.plugin_of(config, UseWatches).add(UseWatch(config, instance))


def _is_result_discarded() -> bool:
    """Whether the call of the fixture that is in progress is a statement of its own."""
    for frame, _ in walk_stack(sys._getframe()):
        if frame.f_code is FluxInstance.__call__.__code__ and (caller := frame.f_back):
            later = (each.opname for each in dis.get_instructions(caller.f_code) if each.offset > caller.f_lasti)
            return next(later, "") == "POP_TOP"
    return False


class UseWatch:
    """Reports a new instance that is never used."""

    def __init__(self, config: pytest.Config, instance: FluxInstance) -> None:
        self._instance = instance
        self._uses = MemberUses(instance)
        self._is_entered = instance_uri(os.environ) == instance.uri
        self._highest = highest_jobid(instance) if self._is_entered else math.inf
        self._plain_starts = direct_children.count_plain_starts()
        self._is_over = False
        self._is_discarded = _is_result_discarded()
        # The instances that the test may take for the new one. Its programs show their use only by submitting jobs.
        self._others: dict[FluxInstance, tuple[MemberUses, float]] = {}
        if (item := current_item(config)) is not None:
            for other in used_instances.instances_of(item).keys() - {instance}:
                self._others[other] = MemberUses(other), highest_jobid(other)

    def _has_used_another(self) -> bool:
        return any(
            uses.members() or jobid < highest_jobid(other) < math.inf for other, (uses, jobid) in self._others.items()
        )

    def look(self, phase: Phase) -> None:
        """A test that has ended early may have been about to use the instance."""
        if phase.outcome == "skipped":
            self._is_over = True
        elif (phase.failed or phase.is_test_call) and self._has_used_another():
            may_be_reached = self._may_be_reached()
            if self._is_discarded or not may_be_reached:
                self._report(is_guess=may_be_reached or not self._is_discarded)
        elif phase.failed and not self._is_entered:
            self._report(is_guess=True)

    def _may_be_reached(self) -> bool:
        """Whether the tested code may have used the instance without its object."""
        has_programs = self._plain_starts != direct_children.count_plain_starts()
        return self._is_entered and (has_programs or self._highest < highest_jobid(self._instance) < math.inf)

    def close(self) -> None:
        """Report the instance if it is still unused."""
        if not self._is_entered:
            self._report(is_guess=True)

    def _report(self, *, is_guess: bool) -> None:
        if self._is_over or self._uses.members():
            return
        self._is_over = True
        settings = describe(self._instance.settings)
        fact = f"calling flux_instance() started another instance ({settings}), whose object was never used"
        remedy = "use the result of the call, or configure the fixture itself with @pytest.mark.flux(...)"
        findings.report(findings.Finding("unused-instance", fact, remedy, is_guess=is_guess))


class UseWatches:
    """The plugin that has a watch for each instance whose caller has not been torn down."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._watches: list[UseWatch] = []

    def add(self, watch: UseWatch) -> None:
        """Keep a watch until the current test or fixture ends."""
        self._watches.append(watch)
        run.pool_of(self._config).add_finalizer(partial(self._close, watch))

    def _close(self, watch: UseWatch) -> None:
        self._watches.remove(watch)
        watch.close()

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Look at the instances, the newest first."""
        for watch in self._watches[::-1]:
            watch.look(phase)
