"""Notice jobs that real brokers have failed only because the nodes of ``cluster=`` are fake."""

from __future__ import annotations

import math
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux.plugin.session.ticker import ticker
from pytest_flux.simtime.following import interruption
from pytest_flux.simtime.patching.debuggers import is_in_debugger
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

NEED = "real tasks on the fake nodes of a cluster"
REASON = "real brokers run only mock jobs on the fake nodes of a cluster; real tasks need broker='embedded'"

_NO_BROKER = re.compile(r"job-exception: id=\S+ node failure on \S+ \(rank (\d+)\)")
"""What flux-core logs when a job needs a shell on a rank that has no broker. Embedded brokers never log it."""

_GRACE = 5.0
"""The seconds that a test has to finish by itself, for example with an error that it expects."""


def has_lost_tasks(instance: FluxInstance, start: int) -> bool:
    """Whether the log of an instance shows such a job after the position ``start``."""
    if instance.settings.cluster is None:
        return False
    return any(int(rank) >= instance.size for rank in _NO_BROKER.findall(instance.lifecycle.output.text(start)))


def is_interruption(error: BaseException | None) -> bool:
    """Whether an error comes from :func:`interrupting`."""
    return isinstance(error, pytest.fail.Exception) and error.msg == REASON


@contextmanager
def interrupting(is_lost: Callable[[], object]) -> Iterator[None]:
    """Interrupt the test soon after ``is_lost()`` has become true, because it may wait for ever for the job."""
    deadline, is_over, lock = math.inf, False, _thread.allocate_lock()

    def look() -> None:
        nonlocal deadline
        # The test may close the log at any moment.
        with lock, suppress(OSError, ValueError):
            if is_over or not is_lost():
                return
            if deadline == math.inf or is_in_debugger():
                deadline = time.monotonic() + _GRACE
            elif time.monotonic() > deadline:
                # The test may catch the error, so start again.
                deadline = math.inf
                interruption.interrupt_test(threading.main_thread().ident or 0, pytest.fail.Exception(REASON))

    with interruption.allow_interruption():
        ticker.add(look)
        try:
            yield
        finally:
            ticker.remove(look)
            with lock:
                is_over = True
                interruption.withdraw()
