"""Detect calls that block because the virtual clock is never advanced.

Calls such as ``run()`` have no default timeout, because a program may compute for as long as it likes. But if nothing
holds the clock, nothing is computing, and only the next deadline can end the wait. A manual clock never gets there,
so that is an error. An automatic clock may just need a request to advance, so we send one.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.client.own_requests import own_requests
from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.arbiter import JUMP, Arbiter
from pytest_flux.clock.errors import MOVE_THE_CLOCK, ClockError
from pytest_flux.clock.holds import UNASKED, Hold
from pytest_flux.clock.inspection.activity import find_passive
from pytest_flux.clock.patching.debuggers import is_in_debugger
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.system.unpatched import _thread, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_AFTER_JOB = ("after-start", "after-finish", "after-success", "after-failure", "after-except")


def _has_other_thread() -> bool:
    """Whether a thread of the test, such as a timer, may be about to end the wait."""
    from pytest_flux.clock.following.threads import has_unfollowed_thread

    return has_unfollowed_thread([threading.main_thread()])


def _with_dependencies(awaited: set[int], jobs: list[dict[str, Any]]) -> set[int]:
    """The ids in ``awaited``, and those of all the ``jobs`` that they depend on (RFC 26)."""
    found, singletons = set(awaited), set()
    # A job can depend only on earlier ones, so one pass from the latest to the earliest is enough.
    for job in sorted(jobs, key=lambda each: each["id"], reverse=True):
        key = job["userid"], job.get("name")
        if job["id"] in found or key in singletons:
            found.add(job["id"])
            for description in job.get("dependencies", ()):
                scheme, _, value = description.partition("=")
                if scheme in _AFTER_JOB:
                    found.add(parse_fluid(value))
                elif scheme == "singleton":
                    singletons.add(key)
    return found


def _is_confirmed(flux: Flux, state: dict[str, Any], programs: list[int]) -> bool:
    """Whether a look finds the next deadline of ``state``, and no further holds.

    ``clock.holds`` reads each process only once, so a script seems idle if its command exits at that moment. A look
    also compares the processes with the previous look, which may be old. So we allow a second one.
    """
    for _ in range(2):
        look = flux.rpc("clock.look", {"programs": programs}, nodeid=0).get(thresholds.STALL_CHECK_TIMEOUT)
        if look["next"] == state["next"] and _holders(look) <= _holders(state):
            return True
    return False


def _holders(answer: dict[str, Any]) -> set[tuple[str, int]]:
    return {(kind, pid) for kind, pid, *_ in answer["holds"]}


class StallWatch:
    """Watches one blocking call on the instance at ``uri``. ``programs`` lists the processes that it waits for."""

    def __init__(self, uri: str, timeout: float, programs: Callable[[], Iterable[int]] | None = None) -> None:
        self._uri = uri
        self._timeout = timeout
        self._programs = programs
        self._caller = _thread.get_ident()
        self._arbiter = Arbiter()
        self._seen: dict[str, Any] = {}
        self._cpu: dict[int, float] = {}
        # When work was last done, and when the program was last not blocked.
        self._worked_at = self._active_at = 0.0
        self._polls = 0
        self._begun_at = time.monotonic()
        self._is_brief = False
        self._job: int | None = None

    def note_call(self, timeout: float | None, job: int | None = None) -> None:
        """Record the timeout that the user has given to the call, and the job that it waits for."""
        self._is_brief, self._job = timeout is not None and timeout < thresholds.BRIEF_WAIT, job

    def check(self) -> None:
        """Query the clock. Raise ClockError if the call has been stalled for longer than the timeout."""
        programs = list(self._programs()) if self._programs else []
        # The program or a fault may have stopped the instance.
        with waiting.real_time, suppress(OSError), connect(self._uri, thresholds.STALL_CHECK_TIMEOUT) as flux:
            state = flux.rpc("clock.holds", {"programs": programs}, nodeid=0).get(thresholds.STALL_CHECK_TIMEOUT)
            holds = [Hold(*each) for each in state["holds"]]
            is_blocked = state["next"] is not None and (state["has_client"] or self._programs is None)
            is_unasked = is_blocked and holds and holds[-1].kind == UNASKED and not _has_other_thread()
            if is_unasked and not (self._is_brief and self._ends_other_job(flux, state)):
                now, due = round(state["now"] * 1e6), state["next"] * 1e6
                if self._arbiter.move(holds[:-1], now, due, due)[0] == JUMP and _is_confirmed(flux, state, programs):
                    reports.report_jump(holds[-1])
                    flux.rpc("clock.look", {"to": state["next"]}, nodeid=0).get(thresholds.STALL_CHECK_TIMEOUT)
            # A broker in a sandbox cannot see what our programs wait for.
            passive = find_passive([], [each for each in holds if not each.in_job], sees_input=False)
            self._judge(state, [each for each in holds if each.pid not in passive], is_blocked=is_blocked)

    def _ends_other_job(self, flux: Flux, state: dict[str, Any]) -> bool:
        """Whether the next deadline is only the time limit of jobs that the call does not wait for, even indirectly.

        A test waits briefly to show that its job is blocked, so the job that blocks it must keep running.
        """
        # A program presumably waits for the jobs that it has submitted. Meanwhile, the clock runs at real speed.
        begin = state["now"] - (time.monotonic() - self._begun_at)
        attributes = ["t_submit", "expiration", "dependencies", "name", "userid"]
        with own_requests():
            jobs = flux.jobs.list(
                attributes, constraint={"states": ["active"]}, timeout=thresholds.STALL_CHECK_TIMEOUT
            )
        ending = {job["id"] for job in jobs if abs(job.get("expiration", 0.0) - state["next"]) < 1}
        awaited = {job["id"] for job in jobs if job["t_submit"] > begin} if self._job is None else {self._job}
        return bool(ending and awaited) and ending.isdisjoint(_with_dependencies(awaited, jobs))

    def _judge(self, state: dict[str, Any], holds: list[Hold], *, is_blocked: bool) -> None:
        real, before, self._seen = time.monotonic(), self._seen, state
        is_stopped = state["is_stopped"] and state["next"] is not None and state["now"] == before.get("now")
        # For each hold, and each `sleep` that will soon end in real time: whether it belongs to a job.
        soon = real + self._timeout + thresholds.LONG_REAL_SLEEP
        active = [each.in_job for each in holds] + [in_job for end, in_job in state["sleeps"] if end < soon]
        cpu, self._cpu = self._cpu, {each.pid: each.cpu for each in holds}
        computes = any(each.cpu - cpu.get(each.pid, each.cpu) > thresholds.STALL_CPU for each in holds)
        has_worked = any(active) or computes or state["job_events"] != before.get("job_events")
        if not is_stopped or has_worked or is_in_debugger([self._caller]):
            self._worked_at = self._active_at = real
            self._polls = 0
        elif active or not is_blocked:
            self._active_at = real
        # The program waits for its jobs if it is blocked on the instance, or if it keeps asking about them.
        has_polled = state["queries"] != before.get("queries") and not _has_other_thread()
        self._polls += has_polled
        is_polling = has_polled and self._polls > thresholds.STALL_POLLS
        if real - (self._worked_at if is_polling else self._active_at) > self._timeout:
            raise ClockError(f"nothing has moved the manual clock for {self._timeout:g} s; {MOVE_THE_CLOCK}")

    @contextmanager
    def in_background(self, on_stall: Callable[[ClockError], None] | None = None) -> Iterator[None]:
        """Check during a with statement, in a thread that ``follow()`` does not count as the test's."""
        blocked, running = _thread.allocate_lock(), _thread.allocate_lock()

        def watch() -> None:
            pause = thresholds.FIRST_STALL_CHECK
            try:
                while not blocked.acquire(timeout=pause):
                    pause = thresholds.STALL_POLL
                    self.check()
            except ClockError as error:
                if on_stall is not None:
                    on_stall(error)
            finally:
                running.release()

        blocked.acquire()
        running.acquire()
        _thread.start_new_thread(watch, ())
        try:
            yield
        finally:
            blocked.release()
            running.acquire()
