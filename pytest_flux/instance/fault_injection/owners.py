"""Who owns each fault and condition, and what happens to them when their owner ends.

They belong to the current test, unless a wide fixture has added them, or an earlier test has left them in an instance
that keeps its state.

Only pytest's thread changes owners, and the watcher's thread never looks at them. So only :meth:`Owners.undo` and
:meth:`Owners.check_again`, which edit the plan, take the injector's lock. The others must not wait for it, because
the watcher holds it while it calls a condition or waits for a broker.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from pytest_flux.instance.fault_injection.plan import Plan


class _Injector(Protocol):
    """The members of ``Faults`` that we use. They have underscores because that class is public."""

    _plan: Plan

    def _undo(self, spared: set[object], *, releases_jobs: bool) -> None: ...
    def _check_again(self) -> None: ...
    def _check_quietly(self) -> None: ...
    def _report_pending_error(self) -> bool: ...


class Owners:
    """The owners in the plan of one injector. A ``fixture`` is any object that identifies a wide fixture."""

    def __init__(self, faults: _Injector) -> None:
        self._faults = faults
        self._of_fixtures: dict[object, set[object]] = {}
        self._of_earlier_tests: set[object] = set()
        # For each fixture that is being set up: the faults and conditions of its caller.
        self._set_aside: dict[object, set[object]] = {}

    def _of_others(self) -> set[object]:
        return set(chain(self._of_earlier_tests, *self._of_fixtures.values(), *self._set_aside.values()))

    def _of_test(self) -> set[object]:
        plan = self._faults._plan
        return {*plan.entries, *plan.conditions} - self._of_others()

    # -- wide fixtures

    def begin_setup(self, fixture: object) -> None:
        """Set the earlier faults aside, because the fixture may be set up in the middle of a test."""
        self._set_aside[fixture] = self._of_test()

    def end_setup(self, fixture: object) -> None:
        """Give the new faults to the fixture. They outlive the test, and are not excused if it skips itself."""
        if added := self._of_test():
            self._of_fixtures[fixture] = added
        self._set_aside.pop(fixture, None)

    def release(self, fixture: object) -> bool:
        """Let the next :meth:`undo` end the faults of a fixture. Return whether it had any."""
        return self._of_fixtures.pop(fixture, None) is not None

    def release_all(self) -> None:
        """Let the next :meth:`undo` end all faults."""
        self._of_fixtures.clear()
        self._of_earlier_tests.clear()
        self._set_aside.clear()

    # -- the current test

    def undo(self, *, releases_jobs: bool) -> None:
        """End the test's faults and conditions. Without ``releases_jobs``, those that hold jobs back stay."""
        self._faults._undo(self._of_others(), releases_jobs=releases_jobs)

    def pass_on(self) -> None:
        """Leave the test's faults in effect for later tests, which cannot excuse them."""
        self._of_earlier_tests |= self._of_test()

    def excuse(self) -> None:
        """Never report the test's faults as missed, because it has skipped itself."""
        others = self._of_others()
        for entry in self._faults._plan.entries:
            if entry not in others:
                entry.is_reported = True

    def report_pending_error(self, *, has_failed: bool) -> None:
        """Keep an error from the next test. After a skip or an expected failure, its condition still applies."""
        if self._faults._report_pending_error() and not has_failed:
            self.check_again()

    def check_again(self) -> None:
        """Put back the last broken condition, whose error has not failed a test after all."""
        self._faults._check_again()

    def check_before_kill(self) -> None:
        """Give the conditions their last check in this run of the brokers."""
        self._faults._check_quietly()
