"""``--flux-bad-days=N``: run each test on N simulated days with random faults.

If a test fails, pytest reports the smallest day on which it fails: the one with the fewest and simplest faults that
Hypothesis finds.

Existing tests must work unchanged. Making each day a parameter would report every failing day and shrink none, and
``@given`` would rerun only the function, with the same instance. So we rerun the whole test protocol with new
fixtures (``plugin/session/rerun.py``), and let Hypothesis choose the days.

Invariants:

* The first run has no faults, and a test that fails in it is not run again. That run also measures the test's length
  and counts its jobs, so that the faults of the other runs can aim at them.
* pytest gets the reports of a single run: that of the smallest failing day or, if there is none, one without faults.
* Fixtures of wide scope stay set up between the runs, except those that use the instance. The last run tears them
  down if the next test does not need them.
* The same command chooses the same days.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import AbstractContextManager
from importlib import import_module
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client.hints import nearest
from pytest_flux.clock.driving.patches import find_time_machine, leave
from pytest_flux.findings.codes import OF_CALLS
from pytest_flux.plugin import activation
from pytest_flux.plugin.features.bad_days import attempt
from pytest_flux.plugin.features.bad_days.attempt import Attempt
from pytest_flux.plugin.features.planned_faults import read_marker
from pytest_flux.plugin.session.rerun import Recording, Rerunner
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import given_settings, options
from pytest_flux.plugin.verdict import filters
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.faults import BadDay
    from pytest_flux.instance.fault_injection.base import Fault
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance

_ALONE = ("uri", "attach", "shared", "keep_alive")
"""Options with which a test would not have an instance of its own."""

_WITHOUT_JOBS = ("minimal", "kvs")
"""Personalities without the services that faults affect."""

_MOST_STEPS = 200
"""The maximum number of additional runs to find the smallest day on which a test fails."""


def pytest_flux_sessionstart(config: pytest.Config) -> None:
    """Check the options, and add the plugin that runs tests on days with faults. Raises UsageError."""
    if not options.value_of(config, "bad_days"):
        if config.getoption("flux_faults") is not None:
            raise pytest.UsageError("--flux-faults requires --flux-bad-days=N")
        return
    broker = given_settings.shape_of(config).get("broker", "auto")
    if broker not in attempt.EMBEDDED:
        text = "a real Flux has no virtual clock; use --flux-broker=embedded"
        raise pytest.UsageError(f"--flux-bad-days, --flux-broker={broker}: {text}")
    for name in _ALONE:
        if options.value_of(config, name):
            option = f"--flux-{name.replace('_', '-')}"
            raise pytest.UsageError(f"--flux-bad-days, {option}: each test needs its own instances for its bad days")
    try:
        import_module("pytest_flux.instance.fault_injection.strategies")
        find_time_machine()
    except ImportError as error:
        raise pytest.UsageError(f"--flux-bad-days: {error}") from None
    days = BadDays(options.value_of(config, "bad_days"), _kinds(options.value_of(config, "faults")))
    activation.register(config, days)


def _kinds(names: str) -> list[type[Fault]]:
    """The kinds of faults with these names. Raises UsageError."""
    from pytest_flux.instance.fault_injection.kinds import KINDS

    known = {kind.__name__: kind for kind in KINDS}
    kinds = []
    for name in filter(None, map(str.strip, names.split(","))):
        if name not in known:
            raise pytest.UsageError(f"--flux-faults, flux_faults: {name!r}: {nearest(name, known)}")
        kinds.append(known[name])
    return kinds


class BadDays:
    """The plugin that runs each test on ``count`` days, with faults of these ``kinds``."""

    def __init__(self, count: int, kinds: Sequence[type[Fault]]) -> None:
        self._count = count
        self._kinds = kinds
        self._attempt: Attempt | None = None
        self._finished: pytest.Item | None = None
        # For each test that has passed on all days: the number of days on which a fault has happened.
        self._survived: dict[str, int] = {}

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        """Run a test as often as needed, and log the reports of one run.

        This is the outermost wrapper, so that those of other plugins apply to each run rather than to the search.
        """
        self._finished = None
        if kinds := self._kinds_for(item):
            # Faults damage an instance, so each run needs a new one.
            item.add_marker(pytest.mark.flux(fresh=True))
            item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
            self._search(item, nextitem, kinds).replay()
            item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
            self._finished = item
        return (yield)

    @pytest.hookimpl(tryfirst=True, specname="pytest_runtest_protocol")
    def pytest_skip_finished_test(self, item: pytest.Item) -> bool | None:
        """Keep pytest from running the test once more, which a wrapper cannot do."""
        return True if item is self._finished else None

    def _kinds_for(self, item: pytest.Item) -> Sequence[type[Fault]]:
        """The faults that may happen in a test: those of its marker or, without a marker, those of the run."""
        if getattr(getattr(item, "obj", None), "is_hypothesis_test", False):
            # Hypothesis would run the function many times in the same damaged instance.
            return ()
        try:
            marked = read_marker(item)
        except pytest.UsageError:
            # The invalid marker is reported when the test runs.
            return ()
        return self._kinds if marked is None else marked.kinds

    def _search(self, item: pytest.Item, nextitem: pytest.Item | None, kinds: Sequence[type[Fault]]) -> Recording:
        """Run a test without faults, then on days with faults. Return the run that the user should see."""
        from pytest_flux.faults import bad_day

        rerunner, state = Rerunner(item, self), state_of(item.config)

        def run(this: Attempt) -> Recording:
            self._attempt, state.is_repeated, state.is_hidden = this, True, this.is_hidden
            try:
                # With the parent as the next node, pytest keeps the fixtures of wide scope.
                return rerunner.run(item.parent if this.is_hidden else nextitem, is_hidden=this.is_hidden)
            finally:
                self._attempt, state.is_repeated, state.is_hidden = None, False, False

        first, recording = _find_target(run)
        if not first.has_instance or not recording.has_passed:
            return recording
        search = _Search(run, self._count, first.target)
        day = search.find(first, kinds, item.nodeid)
        recording = run(Attempt(day or bad_day(), first.target))
        if day is None and not recording.has_failed:
            recording.reports[-1].flux_survived = search.hits  # type: ignore[attr-defined]
        elif day is not None and not recording.has_failed:
            recording = search.runs[day]
            section = ("flux: bad day", f"{day!r}\nThe test fails only intermittently on this day.")
            next(report for report in recording.reports if report.failed).sections.insert(0, section)
        return recording

    def pytest_flux_adjust_settings(self, config: pytest.Config, settings: Settings) -> Settings | None:
        """Prepare the instance in which the faults happen."""
        return None if self._attempt is None or state_of(config).is_teardown else self._attempt.prepare(settings)

    def pytest_flux_holding(
        self, config: pytest.Config, pooled: PooledInstance
    ) -> AbstractContextManager[None] | None:
        """Cause the faults while a fixture holds that instance."""
        return None if self._attempt is None or state_of(config).is_teardown else self._attempt.live(pooled.instance)

    def pytest_flux_before_disconnect(self, lifecycle: Lifecycle) -> None:
        """Stop following that instance before it stops."""
        if self._attempt is not None:
            self._attempt.leave_clock(lifecycle)

    def pytest_flux_after_start(self, config: pytest.Config, instance: FluxInstance) -> None:
        """Follow that instance after a restart. The block must begin in the thread that will end it."""
        is_main = threading.current_thread() is threading.main_thread()
        if self._attempt is not None and is_main and not state_of(config).is_teardown:
            self._attempt.follow_restart(instance)

    # -- reports

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo[None]) -> Generator[None, object, object]:
        """Let all plugins make their reports in real time, not in that of the instance."""
        if self._attempt is None:
            return (yield)
        with leave():
            call.stop = time.time()
            call.start = call.stop - call.duration
            return (yield)

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Faults make jobs fail on purpose, so the search does not apply filters for causes."""
        is_shown = self._attempt is not None and self._attempt.has_instance and not self._attempt.is_hidden
        if is_shown and phase.is_test_call and phase.outcome == "passed":
            from pytest_flux.plugin.features.causes.unknown import OF_JOBS, Unknown, resolve

            reason = "--flux-bad-days does not examine the {} of a day with faults"
            skipped = [
                Unknown(OF_JOBS, reason.format("jobs"), is_guess=True),
                Unknown(OF_CALLS, reason.format("commands and requests"), is_guess=True),
            ]
            phase.findings += resolve(skipped, filters.errors_of(phase.item))

    def pytest_flux_add_evidence(self, phase: Phase, evidence: Evidence) -> None:
        """Add the day to the report of a failure."""
        if phase.failed and self._attempt is not None and self._attempt.has_instance:
            day = self._attempt.day
            evidence.add_section(
                Position.CIRCUMSTANCES, "flux: bad day", repr(day) if day.faults else _WITHOUT_FAULTS
            )

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count the days that tests have survived. With pytest-xdist, this also gets the reports of workers."""
        hits = getattr(report, "flux_survived", None)
        if hits is not None:
            self._survived[report.nodeid] = hits

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print how many tests have passed in spite of faults, and list the tests in which no fault has happened."""
        if not self._survived:
            return
        missed = [nodeid for nodeid, hits in self._survived.items() if not hits]
        tests, days = len(self._survived) - len(missed), sum(self._survived.values())
        terminalreporter.section("flux: bad days")
        terminalreporter.line(f"tests that survived: {tests}, on {days} days with faults")
        for nodeid in missed:
            terminalreporter.line(f"{nodeid}: no fault could hit this test")


_WITHOUT_FAULTS = "The test fails without a fault. Note that --flux-bad-days runs it on its instance's virtual clock."


def _find_target(run: Callable[[Attempt], Recording]) -> tuple[Attempt, Recording]:
    """Run a test without faults, for one instance after another, until the instance has jobs.

    A test would survive any fault in an instance that it does not use, such as the fixture in
    ``flux_instance(size=2)``.
    """
    from pytest_flux.faults import bad_day

    first = last = Attempt(bad_day())
    recording = run(first)
    while not last.jobs and last.has_more:
        last = Attempt(bad_day(), last.target + 1)
        later = run(last)
        if last.jobs:
            return last, later
    return first, recording


class _Search:
    """Looks for the smallest day on which a test fails. ``run`` runs the test once.

    ``runs`` has the run of each day. ``hits`` is the number of days on which a fault has happened.
    """

    def __init__(self, run: Callable[[Attempt], Recording], count: int, target: int) -> None:
        self._target = target
        self.runs: dict[BadDay, Recording] = {}
        self.hits = 0
        self._run = run
        self._count = count

    def find(self, first: Attempt, kinds: Sequence[type[Fault]], seed: str) -> BadDay | None:
        """Return the smallest day on which the test fails, or None. ``first`` is the run without faults."""
        import hypothesis
        from hypothesis.errors import NoSuchExample

        from pytest_flux.faults import bad_days

        settings = first.settings()
        if settings.get("personality") in _WITHOUT_JOBS:
            return None
        try:
            days = bad_days(within=first.length, jobs=max(first.jobs, 1), faults=kinds, **settings)
        except ValueError:
            # No fault of the chosen kinds can happen in this instance.
            return None
        how = hypothesis.settings(
            max_examples=self._count,
            phases=(hypothesis.Phase.generate, hypothesis.Phase.shrink),
            database=None,
            deadline=None,
            verbosity=hypothesis.Verbosity.quiet,
        )
        try:
            return hypothesis.find(days, self._fails, settings=how, random=random.Random(seed))
        except NoSuchExample:
            return None
        except KeyboardInterrupt as error:
            if isinstance(error.__cause__, pytest.exit.Exception):
                raise error.__cause__ from None
            raise

    def _fails(self, day: BadDay) -> bool:
        if day not in self.runs:
            if len(self.runs) >= self._count + _MOST_STEPS:
                return False
            run = Attempt(day, self._target, is_hidden=True)
            try:
                recording = self._run(run)
            except pytest.exit.Exception as error:
                # Replace the exception of pytest.exit() by one that ends Hypothesis. Hypothesis would treat the
                # original exception as a failure of the test, and go on.
                raise KeyboardInterrupt from error
            self.runs[day] = recording if recording.has_failed else Recording()
            self.hits += run.is_hit
        return self.runs[day].has_failed
