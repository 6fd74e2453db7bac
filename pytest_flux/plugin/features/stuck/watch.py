"""The watch over one phase of a test: its setup, its call or its teardown.

There are too many ways to wait for us to recognize them all, so the watch looks only at the effect: a test is *stuck*
while none of its instances has a job that is submitted or changes state. That may also be true of a correct, slow
test. So by default we only explain, and a failure needs ``stall_timeout``.

A test whose virtual clock is on its way to the next event of a job is only slow, usually because it polls. It gets
the same explanation, but more time. That time is limited too, because a job may sleep in an endless loop.
The same goes for a test that is waiting for a CPU behind other programs (``system/load.py``).

Endless retries change jobs all the time. They get the explanation, too, but never fail the test.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import ExitStack, suppress
from textwrap import indent
from typing import TYPE_CHECKING

import pytest

from pytest_flux.clock.errors import was_moving_clock
from pytest_flux.clock.following import interruption
from pytest_flux.clock.patching.debuggers import is_in_debugger
from pytest_flux.findings import Finding, report
from pytest_flux.findings.text import report_sections
from pytest_flux.instance.job_overview import list_submitted
from pytest_flux.plugin.features.causes import errors, threads
from pytest_flux.plugin.features.causes.search import Scene, find_causes
from pytest_flux.plugin.features.stuck import location, progress
from pytest_flux.plugin.features.stuck.explanation import describe, keeps_failing
from pytest_flux.plugin.features.stuck.programs import Programs
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.plugin.verdict.collection import is_verbose, options_to_try, register_of
from pytest_flux.system import load
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_LOOKS, _LOOKS_AT_CLUSTER = 20, 4
"""How often we look at the instances within a timeout. A real cluster should not be polled much."""

_RETRIES = 5
"""This many failures in a row, in a test that has outlasted the timeout, look like endless retries."""

_MOST_STALL_TIMEOUTS = 10
"""A test fails after this many times its ``stall_timeout`` without a change of a job, whatever its clock does."""

_NOTICEABLE_LOSS = 0.2
"""The explanation mentions the machine's load if that has cost this share of the time."""

_MOST_ERRORS = 2

_INTERRUPTION_TIMEOUT = 1.0
"""Seconds for the error to reach the test. If it waits in C code, only the end of its programs may wake it."""

_GOES_ON = (
    "The test goes on. To fail it instead, set stall_timeout=SECONDS in @pytest.mark.flux, flux_stall_timeout in the "
    "ini file, or --flux-stall-timeout."
)
_RETRIES_GO_ON = "The test goes on, even with stall_timeout. To limit its total time, use pytest-timeout."
_IS_EXPLAINED = pytest.StashKey[bool]()


class Watch:
    """Watches the calling thread until :meth:`close`. ``list_instances`` returns the test's, with their names."""

    def __init__(
        self, item: pytest.Item, list_instances: Callable[[], dict[FluxInstance, str]], stall_timeout: float
    ) -> None:
        self.failure = ""
        """The report, once the watch has failed the test."""
        self.findings: list[Finding] = []
        """Those of the latest explanation."""
        self.started = state_of(item.config).started
        self.programs = Programs(item, stall_timeout)
        self._item = item
        self._register = register_of(item)
        self._are_retries_explained = False
        self._errors = 0
        self._list_instances = list_instances
        self._stall_timeout = stall_timeout or math.inf
        self._thread = _thread.get_ident()
        self._looked_at = self._stuck_since = self._retries_checked_at = time.monotonic()
        # The real seconds after `_stuck_since` at which a clock was last seen on its way to the event of a job.
        self._extension = 0.0
        # The real seconds lost to other programs since `_stuck_since`, and those of them after `_extension`.
        self._lost = self._excused = 0.0
        self._sample: load.Sample | None = None
        # The last look at each instance with the time when it began, and the instances whose clocks had moved.
        self._seen: dict[FluxInstance, tuple[progress.Progress, float]] = {}
        self._moving: set[FluxInstance] = set()
        # A look may outlast the phase, and must then leave the next one alone.
        self._lock = _thread.allocate_lock()
        self._is_closed = False
        self._cleanup = ExitStack()
        self._cleanup.enter_context(threads.reporting_deaths())
        if stall_timeout:
            self._cleanup.enter_context(interruption.allow_interruption())
            self._cleanup.callback(interruption.withdraw)
        ticker.add(self._tick)

    def close(self) -> None:
        """Stop watching."""
        ticker.remove(self._tick)
        with self._lock:
            self._is_closed = True
            self._cleanup.close()

    def explain_interrupt(self, error: BaseException) -> None:
        """Print the explanation after Ctrl-C."""
        if instances := self._list_instances():
            if was_moving_clock(error):
                self._moving.update(instances)
            calls = location.of_traceback(self._item, error.__traceback__)
            self._print(self._describe("was interrupted", calls, instances))

    # -- in the ticker's thread

    def _tick(self) -> None:
        try:
            self._check()
        except Exception as error:  # noqa: BLE001 - it is reported
            # The test changes its instances and patches meanwhile, so one error may be a race. Try again.
            self._errors += 1
            with self._lock:
                if self._errors == _MOST_ERRORS and not self._is_closed:
                    report(finding := errors.of_our_own(error))
                    self._print(f"{self._item.nodeid}: {finding}")

    def _check(self) -> None:
        instances = self._list_instances()
        timeout = max((each.settings.timeout for each in instances), default=math.inf)
        if _IS_EXPLAINED in self._item.stash:
            timeout = math.inf
        looks = _LOOKS_AT_CLUSTER if any(each.lifecycle.history.is_foreign for each in instances) else _LOOKS
        limit, now = min(timeout, self._stall_timeout), time.monotonic()
        if instances and now < min(
            self._looked_at + limit / looks, self._stuck_since + min(timeout, self._extended_timeout)
        ):
            return
        if not instances or is_in_debugger():
            self._restart()
            self._retries_checked_at = now
            return
        self._look(instances)
        if not self.failure:
            self._measure_load(instances)
        if now - self._stuck_since >= self._extended_timeout:
            self._fail(instances)
        elif now - self._stuck_since >= timeout:
            self._explain(instances, timeout)
        elif now - self._retries_checked_at >= timeout and self._stuck_since >= now:
            # Only just after a change, so that a test which has stopped submitting gets the other explanation.
            self._retries_checked_at = now
            self._explain_retries(instances)

    @property
    def _extended_timeout(self) -> float:
        """The real seconds without a change of a job after which the test fails."""
        return min(self._stall_timeout + self._extension + self._excused, self._stall_timeout * _MOST_STALL_TIMEOUTS)

    def _restart(self) -> None:
        self._stuck_since, self._extension = time.monotonic(), 0.0
        self._lost = self._excused = 0.0

    def _look(self, instances: dict[FluxInstance, str]) -> None:
        self._moving.clear()
        for instance in instances:
            began = time.monotonic()
            if (seen := progress.measure(instance)) is None:
                continue
            before, seen_at = self._seen.get(instance, (None, began))
            self._seen[instance], now = (seen, began), time.monotonic()
            left = self._stuck_since + self._stall_timeout * _MOST_STALL_TIMEOUTS - now
            if before is None or seen.jobs != before.jobs:
                self._restart()
            elif not self.failure and seen.has_advanced(before, now - seen_at, left):
                self._extension, self._excused = now - self._stuck_since, 0.0
            if before is not None and seen.now != before.now:
                self._moving.add(instance)
        self._looked_at = time.monotonic()

    def _measure_load(self, instances: dict[FluxInstance, str]) -> None:
        holders = [pid for each in instances if each in self._seen for pid in self._seen[each][0].holders]
        before, self._sample = self._sample, load.take_sample(holders, self.programs.bystanders)
        if before is not None:
            lost, elapsed = self._sample.lost_since(before), self._sample.time - self._stuck_since
            self._lost = min(self._lost + lost, elapsed)
            self._excused = min(self._excused + lost, elapsed - self._extension)

    def _describe_load(self) -> list[str]:
        elapsed = time.monotonic() - self._stuck_since
        if self._lost <= _NOTICEABLE_LOSS * elapsed:
            return []
        text = (
            f"the machine is overloaded: the test has waited for a CPU behind other programs for {self._lost:.1f} of "
            f"these {elapsed:.1f} s"
        )
        if self._stall_timeout == math.inf:
            return [text]
        if elapsed < self._stall_timeout * _MOST_STALL_TIMEOUTS:
            return [f"{text}, which did not count towards stall_timeout"]
        return [
            f"{text}, and has reached the limit of {_MOST_STALL_TIMEOUTS} times stall_timeout",
            "it may only be slow: run fewer programs or pytest-xdist workers beside it, or raise stall_timeout",
        ]

    def _explain(self, instances: dict[FluxInstance, str], timeout: float) -> None:
        text = self._describe_stall(f"{timeout:g} s", instances)
        fails_later = f"The test goes on, and fails after {self._stall_timeout:g} s without a change (stall_timeout)."
        if self._extension:
            fails_later = (
                "The test goes on while virtual time approaches a job's next event, but fails after "
                f"{self._stall_timeout * _MOST_STALL_TIMEOUTS:g} s without a change "
                f"({_MOST_STALL_TIMEOUTS} times stall_timeout)."
            )
        with self._lock:
            if not self._is_closed:
                self._item.stash[_IS_EXPLAINED] = True
                goes_on = _GOES_ON if self._stall_timeout == math.inf else fails_later
                self._print(f"{text}\n  {goes_on}")

    def _explain_retries(self, instances: dict[FluxInstance, str]) -> None:
        if self._are_retries_explained or not any(keeps_failing(instance, _RETRIES) for instance in instances):
            return
        self._are_retries_explained = True
        problem = f"seems stuck: its last {_RETRIES} jobs have failed"
        text = self._describe(problem, location.of_thread(self._item, self._thread), instances)
        with self._lock:
            if not self._is_closed:
                self._print(f"{text}\n  {_RETRIES_GO_ON}")

    def _fail(self, instances: dict[FluxInstance, str]) -> None:
        """Interrupt the test. This is repeated: the test may catch the error, or hang again in its cleanup."""
        duration = f"{self._stall_timeout:g} s (stall_timeout)"
        if extension := round(min(self._extension, self._extended_timeout - self._stall_timeout), 1):
            duration += f", plus {extension:g} s in which virtual time approached a job's next event"
        text = self.failure or self._describe_stall(duration, instances)
        with self._lock:
            if self._is_closed:
                return
            if not self.failure:
                # pytest prints its reports only after the last teardown, which may hang too.
                self._item.stash[_IS_EXPLAINED] = True
                self._print(text)
            if interruption.is_pending():
                # No signal handler runs while the test waits in C code, but libflux returns if its broker is gone.
                for instance in instances:
                    if instance.lifecycle.can_be_restored:
                        with suppress(Exception):
                            instance.kill(rank=0)
            self.failure = text
            with self.programs.ending():
                interruption.interrupt_test(self._thread, pytest.fail.Exception(text))
                _await_interruption()
        self._restart()

    def _describe_stall(self, duration: str, instances: dict[FluxInstance, str]) -> str:
        problem = f"seems stuck: no job has been submitted or changed state for {duration}"
        return self._describe(problem, location.of_thread(self._item, self._thread), instances)

    def _describe(self, problem: str, calls: location.Calls, instances: dict[FluxInstance, str]) -> str:
        overload = self._describe_load()
        programs = [each.pid for each in self.programs.list_trees()]
        records = pytest_private.log_records(self._item.config)
        scene = Scene(instances, self.started, [frame for frame, _ in calls], programs, self._moving, records=records)
        verbose = is_verbose(self._item.config)
        try:
            found = find_causes(scene, self._register.reported())
            self.findings = self._register.show_for_stall(found)
            to_try = options_to_try(self._item.config, self.findings)
            sections = [
                ("load", overload),
                *report_sections(self.findings, is_verbose=verbose, to_try=to_try),
                ("waiting at", location.describe(self._item, calls)),
                ("other threads", location.describe_other_threads(self._item, self._thread)),
                ("submitted", [line for each in instances for line in list_submitted(each, is_verbose=verbose)]),
                ("running programs", self.programs.describe()),
                *((name, describe(instance, is_verbose=verbose)) for instance, name in instances.items()),
            ]
        finally:
            if _thread.get_ident() != self._thread:
                for instance in instances:
                    instance.lifecycle.close_connection()
        body = [f"  {title}:\n" + indent("\n".join(texts), "    ") for title, texts in sections if texts]
        return "\n".join([f"pytest-flux: {self._item.nodeid} {problem}", *body])

    def _print(self, text: str) -> None:
        """Write past pytest's capture, because a test that hangs never gets a report."""
        state_of(self._item.config).print_now(text)


def _await_interruption() -> None:
    """Let the test leave its wait before we kill its programs.

    If the error came just after ``waitpid()`` had returned, ``Popen`` would lose the status, and later report 0.
    """
    deadline = time.monotonic() + _INTERRUPTION_TIMEOUT
    while interruption.is_pending() and time.monotonic() < deadline:
        time.sleep(0.001)
