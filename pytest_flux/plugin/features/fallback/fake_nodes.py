"""Notice jobs that real brokers have failed only because their nodes are fake."""

from __future__ import annotations

import math
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux import findings
from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.simtime.following import interruption
from pytest_flux.simtime.patching.debuggers import is_in_debugger
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.log import InstanceLog

CODE = "job-never-ran"
NEED = "real tasks on fake nodes"
REASON = "real brokers run only mock jobs on the fake nodes of a cluster; real tasks need broker='embedded'"
EMBED_SITES = "set flux_embed_sites = true, so that instances with fake nodes start on the embedded broker"

_NO_BROKER = re.compile(r"job-exception: id=\S+ node failure on \S+ \(rank (\d+)\)")
"""What flux-core logs when a job needs a shell on a rank that has no broker. Embedded brokers never log it."""

_GRACE = 5.0
"""The seconds that a test has to finish by itself, for example with an error that it expects."""


def has_lost_tasks(instance: FluxInstance, logs: Iterable[tuple[InstanceLog, int]]) -> bool:
    """Whether one of the logs of an instance shows such a job after the position that comes with it."""
    if not instance.settings.has_fake_nodes:
        return False
    return any(int(rank) >= instance.size for log, start in logs for rank in _NO_BROKER.findall(log.text(start)))


def voids_a_pass(instance: FluxInstance) -> bool:
    """Whether a test must not pass after this instance has lost a job.

    Elsewhere, correct tests that do not need the job's program have always passed, and may not be safe to repeat.
    """
    return instance.lifecycle.is_of_fixture and instance.settings.cluster is not None


def report(lost: Iterable[FluxInstance], *, is_urgent: bool = False) -> None:
    """Tell the user that these instances have lost jobs."""
    is_auto = all(each.settings.broker == "auto" for each in lost)
    fact = "a job never ran, because real brokers fail every job that needs a program on a fake node"
    remedy = EMBED_SITES if is_auto else 'set broker="embedded", or use submit_mock()'
    findings.report(findings.Finding(CODE, fact, remedy, is_urgent=is_urgent))


def is_interruption(error: BaseException | None) -> bool:
    """Whether an error comes from :func:`interrupting`."""
    return isinstance(error, pytest.fail.Exception) and error.msg == REASON


@contextmanager
def interrupting(
    find_lost: Callable[[], list[FluxInstance]], must_end: Callable[[list[FluxInstance]], bool]
) -> Iterator[None]:
    """Interrupt the test soon after an instance has lost a job, because it may wait for ever for that job.

    While ``must_end`` is false for those instances, the test may still pass, so only print the reason.
    """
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
            elif time.monotonic() > deadline and must_end(lost):
                # The test may catch the error, so start again.
                deadline = math.inf
                interruption.interrupt_test(threading.main_thread().ident or 0, pytest.fail.Exception(REASON))
            elif time.monotonic() > deadline and not has_reported:
                has_reported = True
                report(lost, is_urgent=True)

    with interruption.allow_interruption():
        ticker.add(look)
        try:
            yield
        finally:
            ticker.remove(look)
            with lock:
                is_over = True
                interruption.withdraw()
