"""``--flux-bad-days=N``: run each test on N simulated days with random faults.

If a test fails, pytest reports the smallest day on which it fails: the one with the fewest and simplest faults that
Hypothesis finds.

The problem: a test suite exists, and its tests have the argument ``flux_instance``. Each test must run on many days,
without a change in its code.

Three ways were open. If each day were a parameter of the test, pytest would do the work, but it would report each
failing day as a failed test, and nothing would look for the smallest day. A decorator around the test function
(``@given``) would run only the function again, with the same fixtures, so with the same instance. So we do what
pytest-rerunfailures does: we run the whole protocol of the test again, with new fixtures. Hypothesis chooses the
days.

What must stay true:

* The first run has no faults. If the test fails in the first run, it is not run again. The first run also measures
  how long the test takes, so that the faults of the other runs happen within this time.
* pytest gets the reports of a single run: on the smallest day on which the test fails or, if there is no such day,
  without faults.
* Fixtures of wide scope stay set up between the runs, except those that use the instance. The last run tears them
  down if the next test does not need them.
* If a command is repeated, it chooses the same days.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Any

import pytest

from pytest_flux.plugin import options
from pytest_flux.plugin.bad_days import attempt as trial
from pytest_flux.plugin.bad_days.attempt import Trial
from pytest_flux.simtime.patches import find_time_machine, leave
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.faults import BadDay
    from pytest_flux.injection.kinds import Fault

_ALONE = ("uri", "attach", "shared", "keep_alive")
"""Options with which a test would not have an instance of its own."""

_WITHOUT_JOBS = ("minimal", "kvs")
"""Personalities without the services that faults affect."""

_MOST_STEPS = 200
"""The maximum number of additional runs to find the smallest day on which a test fails."""


def register(config: pytest.Config) -> None:
    """Check the options, and add the plugin that runs tests on days with faults. Raises UsageError."""
    broker = options.shape_of(config).get("broker", "auto")
    if broker not in trial.EMBEDDED:
        text = "no real Flux can move its time: use --flux-broker=embedded"
        raise pytest.UsageError(f"--flux-bad-days, --flux-broker={broker}: {text}")
    for name in _ALONE:
        if options.value_of(config, name):
            option = f"--flux-{name.replace('_', '-')}"
            raise pytest.UsageError(f"--flux-bad-days, {option}: each test needs instances of its own for its days")
    try:
        import_module("pytest_flux.faults.strategies")
        find_time_machine()
    except ImportError as error:
        raise pytest.UsageError(f"--flux-bad-days: {error}") from None
    days = BadDays(options.value_of(config, "bad_days"), _kinds(options.value_of(config, "faults")))
    config.pluginmanager.register(days, "flux-bad-days")


def _kinds(names: str) -> list[type[Fault]]:
    """The kinds of faults with these names. Raises UsageError."""
    from pytest_flux import faults
    from pytest_flux.client.hints import nearest
    from pytest_flux.injection.kinds import Fault

    values = {name: getattr(faults, name) for name in faults.__all__}
    known = {name: value for name, value in values.items() if isinstance(value, type) and issubclass(value, Fault)}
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
        # The latest test with a time limit, and its settings of pytest-timeout.
        self._limit: Any = None
        # For each test that has passed on all days: the number of days on which a fault has happened.
        self._survived: dict[str, int] = {}

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Run a test as often as needed, and log the reports of one run."""
        kinds = self._kinds_for(item)
        if not kinds:
            return None
        # Use a new instance in each run, because faults damage the instance.
        item.add_marker(pytest.mark.flux(fresh=True))
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        for report in self._try(item, nextitem, kinds):
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _kinds_for(self, item: pytest.Item) -> Sequence[type[Fault]]:
        """The faults that may happen in a test: those of its marker or, without a marker, those of the run."""
        if getattr(getattr(item, "obj", None), "is_hypothesis_test", False):
            # Cause no faults in a test with @given: Hypothesis runs its function many times in the same instance.
            return ()
        if "subtests" in getattr(item, "fixturenames", ()):
            # Cause no faults in a test with subtests: pytest logs the report of each subtest immediately, so we
            # cannot choose the run that is reported.
            return ()
        try:
            marked = trial.marked(item)
        except pytest.UsageError:
            # Ignore the error of an invalid marker here: pytest reports it when the test runs.
            return ()
        return self._kinds if marked is None else marked.kinds

    def _try(
        self, item: pytest.Item, nextitem: pytest.Item | None, kinds: Sequence[type[Fault]]
    ) -> list[pytest.TestReport]:
        """Run a test without faults, then on days with faults. Return the reports that pytest gets."""
        from pytest_flux.faults import bad_day

        run = partial(self._run, item, list(item.user_properties))
        first = Trial(bad_day())
        reports = run(first, nextitem)
        if not first.has_instance or not _has_passed(reports):
            return reports
        # Pass the parent of the test as the next node, so that pytest keeps fixtures of wide scope for the next run.
        search = _Search(lambda trial: run(trial, item.parent), self._count)
        day = search.find(first, kinds, item.nodeid)
        reports = run(Trial(day or bad_day()), nextitem)
        if day is None:
            reports[-1].flux_survived = search.hits  # type: ignore[attr-defined]
        elif not _has_failed(reports):
            # The test fails only sometimes on this day, and has passed now. Report the run in which it has failed.
            reports = search.failures[day]
            section = ("flux: bad day", f"{day!r}\nThe test does not fail each time on this day.")
            next(report for report in reports if report.failed).sections.insert(0, section)
        return reports

    def _run(
        self,
        item: pytest.Item,
        properties: list[tuple[str, object]],
        run: Trial,
        nextitem: pytest.Item | pytest.Collector | None,
    ) -> list[pytest.TestReport]:
        """Run a test once, with new fixtures. Return its reports, which are not logged.

        ``properties`` are the user properties that the test had before its first run.
        """
        # pytest has no public name for this function, but other plugins that repeat tests use it, too.
        from _pytest.runner import runtestprotocol

        # Forget the output and the properties of earlier runs.
        item._report_sections.clear()
        item.user_properties[:] = properties
        trial.begin(item.config, run)
        try:
            with self._time_limit(item):
                return runtestprotocol(item, log=False, nextitem=nextitem)  # type: ignore[arg-type]
        finally:
            trial.begin(item.config, None)

    # -- other plugins

    @pytest.hookimpl(optionalhook=True, tryfirst=True)
    def pytest_timeout_set_timer(self, item: pytest.Item, settings: Any) -> None:  # noqa: ANN401 - of pytest-timeout
        """Remember the time limit of a test, because each run of the test may take that long."""
        self._limit = None if settings.func_only else (item, settings)

    @contextmanager
    def _time_limit(self, item: pytest.Item) -> Iterator[None]:
        if self._limit is None or self._limit[0] is not item:
            # The test has no limit. The one that we know was for an earlier test.
            yield
            return
        hook: Any = item.config.hook
        hook.pytest_timeout_cancel_timer(item=item)
        hook.pytest_timeout_set_timer(item=item, settings=self._limit[1])
        try:
            yield
        finally:
            hook.pytest_timeout_cancel_timer(item=item)

    # -- reports

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
        """Use real time in reports, not the time of the instance. Add the faults to the report of a failure."""
        run = trial.current(item.config)
        if run is None:
            yield
            return
        with leave():
            call.stop = time.time()
            call.start = call.stop - call.duration
            outcome = yield
        if run.is_hidden:
            # Hide the error from pytest, which would otherwise open its debugger on each day on which the test fails.
            call.excinfo = None
        elif outcome.exception is None and outcome.get_result().failed and run.has_instance:
            text = repr(run.day) if run.day.faults else _WITHOUT_FAULTS
            outcome.get_result().sections.insert(0, ("flux: bad day", text))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Count the days that tests have survived. With pytest-xdist, this also gets the reports of workers."""
        hits = getattr(report, "flux_survived", None)
        if hits is not None:
            self._survived[report.nodeid] = hits

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:  # noqa: ANN401 - private to pytest before 8
        """Print how many tests have passed in spite of faults, and list the tests in which no fault has happened."""
        if not self._survived:
            return
        missed = [nodeid for nodeid, hits in self._survived.items() if not hits]
        tests, days = len(self._survived) - len(missed), sum(self._survived.values())
        terminalreporter.section("flux: bad days")
        terminalreporter.line(f"tests that have survived: {tests}, on {days} days with faults")
        for nodeid in missed:
            terminalreporter.line(f"{nodeid}: no fault could hit this test")


_WITHOUT_FAULTS = "The test fails without a fault. With --flux-bad-days, it runs in the time of its instance."


class _Search:
    """Looks for the smallest day on which a test fails. ``run`` runs the test, and returns its reports.

    ``failures`` maps each day to the reports of its run, or to an empty list if the test has passed. ``hits`` is the
    number of days on which a fault has happened.
    """

    def __init__(self, run: Callable[[Trial], list[pytest.TestReport]], count: int) -> None:
        self.failures: dict[BadDay, list[pytest.TestReport]] = {}
        self.hits = 0
        self._run = run
        self._count = count

    def find(self, first: Trial, kinds: Sequence[type[Fault]], seed: str) -> BadDay | None:
        """Return the smallest day on which the test fails, or None. ``first`` is the run without faults."""
        import hypothesis
        from hypothesis.errors import NoSuchExample

        from pytest_flux.faults.strategies import bad_days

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
        if day not in self.failures:
            if len(self.failures) >= self._count + _MOST_STEPS:
                return False
            run = Trial(day, is_hidden=True)
            try:
                reports = self._run(run)
            except pytest.exit.Exception as error:
                # Replace the exception of pytest.exit() by one that ends Hypothesis. Hypothesis would treat the
                # original exception as a failure of the test, and go on.
                raise KeyboardInterrupt from error
            self.failures[day] = reports if _has_failed(reports) else []
            self.hits += run.is_hit
        return bool(self.failures[day])


def _has_passed(reports: Sequence[pytest.TestReport]) -> bool:
    """Whether the test function has run and passed, and its fixtures had no errors."""
    return any(report.when == "call" for report in reports) and all(report.passed for report in reports)


def _has_failed(reports: Sequence[pytest.TestReport]) -> bool:
    return any(report.failed for report in reports)
