"""Decide when the instances of wide scope are restored, to which baseline, and who is to blame for a leak.

The work of a wide fixture joins the baseline until that fixture is torn down. ``baseline.py`` does the comparison.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial

import pytest

from pytest_flux import findings
from pytest_flux.findings.codes import ERROR
from pytest_flux.instance import environ_blocks
from pytest_flux.plugin.instances.sharing.late_fixtures import Snapshot, depends_on, is_late
from pytest_flux.plugin.instances.sharing.marks import Marks
from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
from pytest_flux.plugin.instances.sharing.stopper import Stopper
from pytest_flux.plugin.session.current import (
    current_item,
    current_request,
    is_subtest,
    is_teardown,
)
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict import filters
from pytest_flux.protocol.errors import FluxError

__tracebackhide__ = is_plain


class Restorer:
    """The keeper of the baselines. ``held`` is the pool's list of that name, which this class only reads."""

    def __init__(self, config: pytest.Config, held: Sequence[PooledInstance], marks: Marks, stopper: Stopper) -> None:
        self._config = config
        self._held = held
        self._marks = marks
        self._stopper = stopper
        self._is_strict: bool = options.value_of(config, "strict")
        # The leaks of the current test that were found while its fixtures were torn down.
        self._leaks: list[str] = []
        # The instances as they were before each wide fixture that the current test has set up late.
        self._snapshots: dict[tuple[PooledInstance, pytest.FixtureRequest], Snapshot] = {}

    def begin_test(self) -> None:
        """Forget the fixtures of the previous test."""
        self._snapshots.clear()

    # -- wide fixtures

    def restore_before_fixture(self, request: pytest.FixtureRequest) -> None:
        """Restore instances after one fixture of wide scope has ended, before another one is set up in its place."""
        environ_blocks.end_abandoned()
        self._attribute_stops(current_request(self._config))
        for pooled in [pooled for pooled in self._held if pooled.scope != "function"]:
            self._check_after_fixtures(pooled)
            if pooled.keeps_state or not pooled.is_usable or pooled.is_finished:
                continue
            if late := is_late(self._config):
                self._snapshots[pooled, request] = Snapshot(pooled)
            if pooled.baseline is not None:
                pooled.baseline.expect(request, is_late=late)
        self._marks.end_expired()
        self._marks.switch_to(request)

    def after_fixture_ran(self, request: pytest.FixtureRequest) -> None:
        """Let a fixture of wide scope define the state of its own instances, even if its set-up has failed."""
        self._attribute_stops(request)
        for pooled in self._held:
            # Skip the fixtures that only provide an instance: the baseline already includes their work.
            if pooled.request is request and pooled.name != request.fixturename:
                self._extend_baseline(pooled, request)

    def _attribute_stops(self, request: pytest.FixtureRequest | None) -> None:
        """Look for stops and restarts by the fixture whose code has just run, or by the test if that is None."""
        for pooled in self._held:
            if pooled.scope != "function":
                pooled.attribute_stops(None if request is None or request.scope == "function" else request)

    def extend_baselines(self, request: pytest.FixtureRequest) -> None:
        """After the set-up of a fixture of wide scope, add its changes to the baselines of other instances."""
        self._marks.switch_to(current_request(self._config))
        for pooled in self._held:
            if pooled.request is not request:
                self._extend_baseline(pooled, request)

    def _extend_baseline(self, pooled: PooledInstance, request: pytest.FixtureRequest) -> None:
        if pooled.scope == "function" or pooled.keeps_state or not pooled.is_usable or pooled.is_finished:
            return
        snapshot = self._snapshots.pop((pooled, request), None)
        if snapshot is not None and depends_on(request, pooled):
            snapshot = None
        with pooled.breaking_on_error():
            keeps_jobs = is_subtest(self._config) or (snapshot is not None and snapshot.has_same_submissions())
            if pooled.instance.is_running and not keeps_jobs:
                # The fixture's jobs are not the test's. But if the test is already running, keep its jobs.
                pooled.instance.lifecycle.record_jobs(skip_existing=True)
            if pooled.baseline is not None:
                with contextlib.suppress(FluxError, OSError):
                    roll_back = pooled.baseline.adopt(request, None if snapshot is None else snapshot.state)
                    # The work of the fixture that has started the instance stays, for example in its statedir.
                    request.addfinalizer(
                        partial(self._roll_back, pooled, None if pooled.request is request else roll_back)
                    )

    def _roll_back(self, pooled: PooledInstance, roll_back: Callable[[], None] | None) -> None:
        """When a fixture of wide scope ends, report leftovers, and return to the baseline from before its set-up."""
        if pooled.user is not None and is_teardown(self._config):
            self._stopper.announce_release(pooled)
            self._leaks += self._check(pooled)
            pooled.end_use()
        if roll_back is not None:
            roll_back()
            if pooled.baseline is not None:
                # This may be the baseline of a replacement, which the teardown is about to change.
                pooled.baseline.is_due = True

    # -- checks

    def check_after_test(self, item: pytest.Item, running: Iterable[PooledInstance]) -> list[str]:
        """Restore the instances of wide scope, and return what the test has left behind."""
        leaks, self._leaks = self._leaks, []
        for pooled in [pooled for pooled in running if pooled.scope != "function" and not pooled.broken]:
            if pooled.instance.lifecycle.run.failed_brokers():
                # Blame this test even if it does not use the instance: the brokers died while the test was running.
                pooled.user = item
            if pooled.user is item:
                leaks += self._check(pooled)
                pooled.end_use()
            else:
                self._check_after_fixtures(pooled)
        return leaks

    def check_before_release(self, pooled: PooledInstance) -> list[str]:
        """Restore an instance that its fixture gives up, and return what the current test has left behind."""
        if pooled.user is None or pooled.scope == "function":
            self._check_after_fixtures(pooled)
            return []
        leaks = self._check(pooled)
        pooled.end_use()
        return leaks

    def _check_after_fixtures(self, pooled: PooledInstance) -> None:
        """Remove what fixtures of wide scope have left behind since the last test. No test is to blame for that."""
        pooled.notice_stop()
        if pooled.baseline is not None and pooled.baseline.is_due:
            self._check(pooled)

    def _check(self, pooled: PooledInstance) -> list[str]:
        pooled.notice_stop()
        if pooled.is_spent and not pooled.broken:
            # A restart is no leak, but a crash after it is one, as in any shared instance.
            died = sorted(pooled.instance.lifecycle.run.failed_brokers().items())
            crashes = [f"broker {rank} exited with code {code}" for rank, code in died if code]
            pooled.broken = "; ".join(crashes)
            return [f"{pooled.name}: {crash}" for crash in crashes]
        if pooled.baseline is None or not pooled.is_usable:
            return []
        with pooled.breaking_on_error():
            self._config.hook.pytest_flux_before_restore(pooled=pooled)
            # Do not archive the jobs that the restoration purges.
            pooled.instance.lifecycle.history.stop_archiving()
            result = pooled.baseline.check()
            pooled.broken = result.broken
            when = (
                f"during {pooled.user.nodeid}" if pooled.user and is_teardown(self._config) else "by another fixture"
            )
            pooled.lost_jobs = {
                jobid: f"{what} {when}" for jobid, what in result.lost_jobs.items()
            } | pooled.lost_jobs
            return [f"{pooled.name}: {leak}" for leak in result.leaks]
        return [f"{pooled.name}: {pooled.broken}"]

    def report_leaks(self, leaks: list[str]) -> None:
        """Report what the current test has left behind. With ``--flux-strict``, that is an error."""
        if not leaks or current_item(self._config) is None:
            return
        for leak, count in Counter(leaks).items():
            findings.report(findings.Finding("leaked-state", leak if count == 1 else f"{leak} ({count} times)"))
        if self._is_strict:
            # Use a single line, because pytest's summary shows only the first one.
            pytest.fail(f"flux: leaked state: {'; '.join(leaks)}", pytrace=False)

    def are_leaks_errors(self) -> bool:
        """Whether leaked state fails the teardown of the current test."""
        return self._is_strict or filters.kinds_of(self._config, current_item(self._config))["leaked-state"] == ERROR
