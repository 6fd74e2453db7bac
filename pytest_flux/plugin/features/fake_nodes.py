"""Notice jobs that real brokers have failed only because their nodes are fake.

Instances with fake nodes get the embedded broker by default. Real ones, from ``broker="system"`` or
``flux_embed_sites = false``, run only mock jobs there. The test's result then says nothing about a job's program:

* If the instance is a fixture's and has ``cluster=``, the test is skipped. It may wait for ever for the lost job,
  so it is interrupted within seconds.
* Otherwise, the test keeps its result and gets a notice.

``start(broker="system")`` gives no notice.
"""

from __future__ import annotations

import math
import re
import threading
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.clock.following import interruption
from pytest_flux.clock.patching.debuggers import is_in_debugger
from pytest_flux.plugin import activation
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current, skips
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.log import InstanceLog
    from pytest_flux.plugin.verdict.phase import Phase

_REASON = "real brokers run only mock jobs on the fake nodes of a cluster; real tasks need broker='embedded'"

_NO_BROKER = re.compile(r"job-exception: id=\S+ node failure on \S+ \(rank (\d+)\)")
"""What flux-core logs when a job needs a shell on a rank that has no broker. Embedded brokers never log it."""

_GRACE = 5.0
"""The seconds that a test has to finish by itself, for example with an error that it expects."""


def pytest_flux_after_start(config: pytest.Config, instance: FluxInstance) -> None:
    """Watch tests from now on, if this instance has real brokers and fake nodes."""
    # Whoever asks start() for real brokers gets exactly what they do.
    is_watched = instance.settings.broker == "auto" or instance.lifecycle.is_of_fixture
    if is_watched and instance.settings.has_fake_nodes and instance.lifecycle.engine() == "system":
        activation.plugin_of(config, LostJobs).add(instance)


class LostJobs:
    """The plugin that reads the logs of those instances."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        # Each instance with its logs, and their lengths when the current test started. A restart begins a new log.
        self._logs: dict[FluxInstance, list[tuple[InstanceLog, int]]] = {}
        # The instances that were started for the current test.
        self._new: list[FluxInstance] = []
        self._watch: ExitStack | None = None

    def add(self, instance: FluxInstance) -> None:
        """Record an instance that has just started. It may have stopped again when a report is made."""
        # The ticker's thread may be iterating over the old dictionary.
        self._logs = {**self._logs, instance: [*self._logs.get(instance, ()), _end_of_log(instance)]}
        if instance.lifecycle.is_of_fixture or not current.is_in_wide_fixture(self._config):
            self._new.append(instance)
        state = state_of(self._config)
        if state.item is not None and not state.is_teardown and threading.current_thread() is threading.main_thread():
            self._start_watch(state.item)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self) -> Generator[None, object, object]:
        """Ignore the jobs of earlier tests."""
        self._logs = {each: [_end_of_log(each)] for each in self._logs if each.is_running}
        self._new = []
        return (yield)

    def _with_lost_jobs(self, item: pytest.Item) -> list[FluxInstance]:
        """The instances of a test that could not run one of its jobs."""
        lost = [each for each, logs in self._logs.items() if _has_lost_job(each, logs)]
        return [each for each in lost if each in self._new or each in used_instances.instances_of(item)]

    def _start_watch(self, item: pytest.Item) -> None:
        if self._watch is None and self._logs:
            self._watch = ExitStack()
            self._watch.enter_context(_interrupting(partial(self._with_lost_jobs, item)))

    pytest_flux_before_setup = pytest_flux_before_call = _start_watch

    def _stop_watch(self) -> None:
        if self._watch is not None and not current.is_subtest(self._config):
            self._watch.close()
            self._watch = None

    pytest_flux_phase_ended = pytest_keyboard_interrupt = _stop_watch

    @pytest.hookimpl(tryfirst=True)
    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Skip the test or give the notice, before other features examine its jobs."""
        # A passing test may have expected its job to fail, but not for this reason.
        if phase.error is None and phase.when != "call":
            return
        lost = self._with_lost_jobs(phase.item)
        if any(map(_voids_a_pass, lost)):
            _discount(phase, is_auto=all(each.settings.broker == "auto" for each in lost))
        elif lost:
            _report()


def _end_of_log(instance: FluxInstance) -> tuple[InstanceLog, int]:
    return instance.lifecycle.run.output, instance.lifecycle.run.output.position()


def _has_lost_job(instance: FluxInstance, logs: Iterable[tuple[InstanceLog, int]]) -> bool:
    """Whether one of the logs of an instance shows such a job after the position that comes with it."""
    return any(int(rank) >= instance.size for log, start in logs for rank in _NO_BROKER.findall(log.text(start)))


def _voids_a_pass(instance: FluxInstance) -> bool:
    """Whether a test must not pass after this instance has lost a job."""
    return instance.lifecycle.is_of_fixture and instance.settings.cluster is not None


def _report(*, is_urgent: bool = False) -> None:
    fact = "a job never ran, because real brokers fail every job that needs a program on a fake node"
    remedy = 'set broker="embedded", or use submit_mock()'
    findings.report(findings.Finding("job-never-ran", fact, remedy, is_urgent=is_urgent))


def _discount(phase: Phase, *, is_auto: bool) -> None:
    """Skip a test whose tasks could not run. With ``auto``, its own failure remains."""
    is_void = phase.when == "call" and (phase.outcome == "passed" or (phase.failed and not is_auto))
    is_interrupted = isinstance(phase.error, pytest.fail.Exception) and phase.error.msg == _REASON
    if is_void or (phase.failed and is_interrupted):
        phase.obstacle = _REASON
        skips.remedies[_REASON] = skips.USE_EMBEDDED
    elif phase.failed:
        phase.failures.append(("flux: fake nodes", _REASON))


@contextmanager
def _interrupting(find_lost: Callable[[], list[FluxInstance]]) -> Iterator[None]:
    """Interrupt the test soon after an instance has lost a job. If the test may still pass, only print the reason."""
    deadline, is_over, lock = math.inf, False, _thread.allocate_lock()
    has_reported = False

    def look() -> None:
        nonlocal deadline, has_reported
        # The test may close the log at any moment.
        with lock, suppress(OSError, ValueError):
            if is_over or not (lost := find_lost()):
                return
            if deadline == math.inf or is_in_debugger():
                deadline = time.monotonic() + _GRACE
            elif time.monotonic() > deadline and any(map(_voids_a_pass, lost)):
                # The test may catch the error, so start again.
                deadline = math.inf
                interruption.interrupt_test(threading.main_thread().ident or 0, pytest.fail.Exception(_REASON))
            elif time.monotonic() > deadline and not has_reported:
                has_reported = True
                _report(is_urgent=True)

    with interruption.allow_interruption():
        ticker.add(look)
        try:
            yield
        finally:
            ticker.remove(look)
            with lock:
                is_over = True
                interruption.withdraw()
