"""Notice that a call blocks on virtual time which nobody moves.

Calls such as ``run()`` have no default timeout, because a program may compute for as long as it likes. But if nothing
holds the clock, nothing is computing, and only the next deadline can end the wait. A manual clock never gets there,
so that is an error. An automatic clock may only be waiting to be asked, so we ask it.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, TypeVar

from pytest_flux.client.control_connection import connect
from pytest_flux.simtime import reports, thresholds
from pytest_flux.simtime.arbiter import JUMP, Arbiter
from pytest_flux.simtime.errors import ClockError
from pytest_flux.simtime.holds import UNASKED, Hold
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import _thread, os, time

_T = TypeVar("_T")

_REMEDY = (
    "for jobs, sleep or a slow() fault to get any further, wait inside `with flux_instance.clock.follow():`, "
    "call wait_all() or clock.advance() first, or use clock='auto'"
)


def _has_other_thread() -> bool:
    """Whether a thread of the test, such as a timer, may be about to end the wait."""
    from pytest_flux.simtime.threads import has_unfollowed_thread

    return has_unfollowed_thread([threading.main_thread()])


class StallWatch:
    """Watches one blocking call on the instance at ``uri``. ``programs`` lists the processes that it waits for."""

    def __init__(self, uri: str, timeout: float, programs: Callable[[], Iterable[int]] | None = None) -> None:
        self._uri = uri
        self._timeout = timeout
        self._programs = programs
        self._arbiter = Arbiter()
        # The time and the count of events at the last check.
        self._seen = -1.0, 0
        self._moved_at = self._worked_at = time.monotonic()
        self._has_explained = False

    def check(self, *, may_ask: bool = True) -> None:
        """Look at the clock. Raise ClockError if the call has waited in vain for the timeout."""
        programs = list(self._programs()) if self._programs else []
        # The program or a fault may have stopped the instance.
        with waiting.real_time, suppress(OSError), connect(self._uri, thresholds.IDLE) as flux:
            state = flux.rpc("clock.holds", {"programs": programs}, nodeid=0).get(thresholds.IDLE)
            holds = [Hold(*each) for each in state["holds"]]
            is_blocked = state["next"] is not None and (state["has_client"] or self._programs is None)
            if may_ask and is_blocked and holds and holds[-1].kind == UNASKED and not _has_other_thread():
                due = state["next"] * 1e6
                if self._arbiter.move(holds[:-1], round(state["now"] * 1e6), due, due)[0] == JUMP:
                    reports.report_jump(holds[-1])
                    flux.rpc("clock.look", {"to": state["next"]}, nodeid=0).get(thresholds.IDLE)
            self._judge(state, may_wait=bool(programs) or self._programs is None, is_idle=is_blocked and not holds)

    def _judge(self, state: dict[str, Any], *, may_wait: bool, is_idle: bool) -> None:
        real, before, self._seen = time.monotonic(), self._seen, (state["now"], state["job_events"])
        if not (may_wait and state["is_stopped"]) or state["next"] is None or state["now"] != before[0]:
            self._moved_at = real
        wakes_soon = state["wakes_in"] is not None and state["wakes_in"] < self._timeout + thresholds.LONGEST_GRACE
        if wakes_soon or not is_idle or self._seen != before:
            self._worked_at = real
        text = f"nothing has moved the manual clock for {self._timeout:g} s; {_REMEDY}"
        if real - max(self._moved_at, self._worked_at) > self._timeout:
            raise ClockError(text)
        if real - self._moved_at > self._timeout:
            # A tool that polls its job looks like one that works.
            self.explain(text)

    def wait(self, attempt: Callable[[float], _T], deadline: float) -> _T:
        """Repeat ``attempt``, which takes a timeout, until the real ``deadline`` or a stall."""
        stalls: list[ClockError] = []
        with self.in_background(stalls.append):
            while (left := deadline - time.monotonic()) > self._timeout + thresholds.IDLE:
                with suppress(TimeoutError):
                    return attempt(self._timeout + thresholds.IDLE)
                if stalls:
                    raise stalls[0]
            return attempt(max(left, 0.0))

    def explain(self, problem: object) -> None:
        """Write to stderr, once."""
        if not self._has_explained:
            self._has_explained = True
            print(f"pytest-flux: {problem}", file=sys.stderr, flush=True)

    @contextmanager
    def in_background(self, on_stall: Callable[[ClockError], None], *, may_ask: bool = True) -> Iterator[None]:
        """Check during a with statement, in a thread that ``follow()`` does not count as the test's."""
        blocked, running, ids = _thread.allocate_lock(), _thread.allocate_lock(), []

        def watch() -> None:
            ids.append(_thread.get_native_id())
            pause = thresholds.GRACE
            try:
                while not blocked.acquire(timeout=pause):
                    pause = thresholds.SETTLE if may_ask else thresholds.GRACE
                    self.check(may_ask=may_ask)
            except ClockError as error:
                on_stall(error)
            finally:
                running.release()

        def stop() -> list[int]:
            if _watches.pop(self, None):
                blocked.release()
                running.acquire()
            return ids

        blocked.acquire()
        running.acquire()
        _thread.start_new_thread(watch, ())
        # The watch of a blocked call stays, because a fork then comes from a second thread anyway.
        _watches[self] = lambda: [] if may_ask else stop()
        try:
            yield
        finally:
            stop()


_watches: dict[StallWatch, Callable[[], list[int]]] = {}
"""For each thread, a function that stops it before a fork, and returns its id."""


def _stop_before_fork() -> None:
    """Python warns if a process with a second thread forks, and a test under ``environ()`` may have only ours."""
    for thread in [each for stop in list(_watches.values()) for each in stop()]:
        while os.path.exists(f"/proc/self/task/{thread}"):
            time.sleep(0)


os.register_at_fork(before=_stop_before_fork, after_in_child=_watches.clear)
