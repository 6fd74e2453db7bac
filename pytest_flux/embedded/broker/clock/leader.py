"""Rank 0 moves the clock of the instance.

The clock jumps from one timer to the next, each time after a survey has shown that all brokers are idle
(``root.py``) and that no job is being started or killed. For ``clock.advance`` and the mode ``auto``, rank 0
applies the rule (``clock/arbiter.py``) to its table of holds. ``clock.look`` is for a client that applies it.
"""

from __future__ import annotations

import errno
import math
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.clock import reports, thresholds
from pytest_flux.clock.arbiter import JUMP, RUN, Arbiter, Force, over_all, over_none
from pytest_flux.clock.following.file_ages import FileAges
from pytest_flux.clock.holds import Hold
from pytest_flux.clock.inspection.descriptions import explain
from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.clock.advance import Advance
from pytest_flux.embedded.broker.clock.auto import AutoHolds
from pytest_flux.embedded.broker.clock.inspection import Inspections, Leadership
from pytest_flux.embedded.broker.clock.job_times import JobTimes
from pytest_flux.embedded.broker.clock.outliving import OutlivingJobs
from pytest_flux.embedded.broker.clock.overdue import OverdueSleeps
from pytest_flux.embedded.broker.clock.polling import Polling
from pytest_flux.embedded.broker.clock.request_queue import RequestQueue
from pytest_flux.embedded.broker.clock.root import RootTimekeeper
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.embedded.broker.clock.socket_service import SocketService
from pytest_flux.embedded.broker.clock.start import MODES
from pytest_flux.embedded.broker.clock.stops import Stops
from pytest_flux.embedded.broker.clock.table import HoldTable, Look
from pytest_flux.embedded.broker.clock.timekeeper import Report, Workload, earliest
from pytest_flux.findings import Finding
from pytest_flux.protocol.errors import FluxError
from pytest_flux.reactor.virtual_clock import VirtualClock

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.clock.turns import Turn
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_ORDERED = ("job-ingest", "job-manager")
"""The services whose requests are processed one by one while time stands still (``request_queue.py``)."""

_CHANGING = (*_ORDERED, "resource", "sched")
"""The services whose requests may change what a client sees of the instance."""


class LeadingTimekeeper(RootTimekeeper):
    """The timekeeper of rank 0 of the outermost instance."""

    def __init__(
        self,
        clock: VirtualClock,
        reactor: Reactor,
        router: Router,
        overlay: Overlay,
        attributes: Attributes,
        workload: Workload,
    ) -> None:
        # The command of a `timeout` counts as work, wherever it runs.
        with_watched = workload._replace(
            busy=lambda: workload.busy() or self._sleepers.are_watched or bool(self._table.scripts)
        )
        super().__init__(clock, reactor, router, overlay, attributes, with_watched)
        self._advances: deque[Advance] = deque()
        self._calls: list[Callable[[], None]] = []
        self._requests = RequestQueue(reactor, router)
        self._arbiter = Arbiter()
        # Requests of clients that move time themselves: see :meth:`drive`.
        self._drivers: set[Request] = set()
        self._drivers_look = Look()
        self.outliving = OutlivingJobs(workload.live_jobs, router, attributes)
        self._file_ages = FileAges(self.outliving.directory)
        self._has_lost_jump = False
        self.polling = Polling(clock, self.count_job_events)
        self._sleepers = Sleepers(reactor, self.polling, self._is_stuck, self._note_waking)
        self._table = HoldTable(reactor, self._sleepers, self._look_again)
        self.overdue = OverdueSleeps(self, reactor, workload, self._sleepers, self._table)
        processes = self._sleepers, self._table, self.outliving
        self.socket = SocketService(self, router, *processes, self._file_ages, lambda: bool(self._drivers))
        self.auto = AutoHolds(self, workload, *processes)
        job_times = JobTimes(self, self._sleepers, self.outliving.directory, workload.waits_for_site)
        self.inspections = Inspections(self, reactor, *processes, job_times, self._describe_leadership)
        self.stops = Stops(self, self._sleepers, self._halt_for_client)
        self._turn_arbiter = Arbiter()
        # Whether the last look has found holds, and whether time has last moved in spite of them.
        self._has_holds = self._has_passed_holds = False
        self._was_resting = False
        self._next_look: Timer | None = None
        self._asked_at = -math.inf
        clock.on_unattended_timer = self._expire_if_unattended

    def close(self) -> None:
        """Close the clock socket, and remove the files beside it."""
        self.socket.close()
        self.outliving.close()
        self._file_ages.close()

    # -- the mode

    @property
    def mode(self) -> str:
        """The mode of the clock: ``manual`` or ``auto``."""
        return self._attributes.get("clock.mode") or ""

    @property
    def _is_auto(self) -> bool:
        return not self._drivers and self.mode == "auto"

    @property
    def _is_driven(self) -> bool:
        return bool(self._drivers or self._advances) or self._is_auto

    def set_mode(self, mode: str) -> None:
        """Change the mode. FluxError EINVAL for an unknown mode."""
        if mode not in MODES:
            raise FluxError(errno.EINVAL, f"invalid clock mode {mode!r}: expected {' or '.join(MODES)}")
        self._requests.pass_all()
        self._attributes.set("clock.mode", mode)
        if self._is_on:
            # Stop the clock only in the state "run": a clock that stands still would delay the shutdown.
            self.clock.stop()
        self._send_state_to_all()
        self._reactor.stir()

    def drive(self, request: Request) -> None:
        """Leave it to a client to move time, even in the mode ``auto``, until :meth:`let_go`."""
        self._drivers.add(request)
        if self._is_on:
            self._halt()

    # -- the order of requests

    def put_off(self, message: Message) -> bool:
        """Queue a request if previous requests have not had all their effects yet. Return whether it was queued."""
        is_own = message.routes == [self._router.uuid]
        service = (message.topic or "").partition(".")[0]
        self.stops.has_news = self.stops.has_news or service in _CHANGING
        self.inspections.queries += service in ("job-list", "job-info") and not is_own
        if not is_own:
            self.polling.note_request(message.topic or "")
        if message.topic == "job-ingest.submit":
            self.auto.note_submission()
        if is_own or self._requests.is_passing or not self._is_on or service not in _ORDERED:
            return False
        if self._is_auto or self.is_busy:
            self._requests.pass_all()
            return False
        self._requests.add(message)
        return True

    # -- requests of clients

    def _release(self) -> None:
        self._requests.pass_all()
        while self._advances:
            self._take_advance().error(errno.ECANCELED, "time cannot be moved because the instance is shutting down")
        super()._release()

    def add(self, advance: Advance) -> None:
        """Queue a request to move time. FluxError EAGAIN if the instance is not in the state "run"."""
        if not self._is_on:
            raise FluxError(errno.EAGAIN, "time can only be moved while the instance is in the state 'run'")
        if not self._advances:
            self._arbiter.reset()
        if advance.look is not None and advance.look.driver:
            self._drivers_look = advance.look._replace(blocked=None)
        self._advances.append(advance)
        if advance.look is not None and advance.look.wakes:
            self._sleepers.due.wake_next()
        has_programs = advance.look is not None and bool(advance.look.programs or advance.look.members)
        # A client jumps just after a look has found all processes idle. The survey after the jump is enough then.
        is_jump = advance.look is not None and self._was_resting and (advance.goal or 0) > self.clock.state[0]
        self._was_resting = False
        if (has_programs or self.is_busy) and not is_jump:
            self._look_again()
        self._reactor.stir()

    def _take_advance(self) -> Request:
        advance = self._advances.popleft()
        self._asked_at = self._reactor.monotonic()
        if advance.look is None:
            self.overdue.note_return()
        elif advance.look.is_step and not self._drivers:
            self.overdue.note_step()
        advance.answered(advance.request)
        self._reactor.stir()
        return advance.request

    def drop(self, request: Request) -> None:
        """Drop the request of a client that has disconnected."""
        self._advances = deque(advance for advance in self._advances if advance.request is not request)

    def call_at_rest(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once everything that is due now has happened. Time does not move before that."""
        self._calls.append(callback)
        self._reactor.stir()

    def _make_calls(self) -> None:
        calls, self._calls = self._calls, []
        for callback in calls:
            self._reactor.call(callback)
        if calls:
            self._reactor.stir()

    def _halt_for_client(self) -> dict[str, Any]:
        self._halt()
        for advance in self._advances:
            if advance.look is not None:
                # The client that stops time may cause events, so the goal of a look may be too late now.
                advance.goal = None
        return self.describe()

    def let_go(self, request: Request) -> None:
        """Undo :meth:`drive`, or remove a request from ``stops``."""
        self.stops.discard(request)
        if request in self._drivers:
            self._drivers.remove(request)
            self._drivers_look = Look()
        if self.is_busy:
            self._look_again()
        self._reactor.stir()

    def describe(self) -> dict[str, Any]:
        """The answer to ``clock.now``."""
        return {"now": self.clock.time(), "mode": self.mode, "running": self.clock.is_running, "busy": self.is_busy}

    def _describe_leadership(self) -> Leadership:
        guesses = self.auto.find() if self._is_auto else []
        graced = self._advances[0].graced if self._advances else None
        return Leadership(self.describe(), self._is_driven, self._drivers_look, self.stops.holds(), guesses, graced)

    # -- surveys

    def _begin_survey(self) -> None:
        moment = self.clock.state[0]

        def surveyed(report: Report) -> None:
            if report.moved and self._is_quiet_goal(moment):
                # All brokers know the time, and only heartbeats are under way. They settle while the client works.
                self._fulfil(self._advances[0])
                self._begin_survey()
            else:
                self._at_rest()

        self._survey_all(surveyed)

    def _is_quiet_goal(self, moment: int) -> bool:
        """Whether the only thing to do is to tell a client that time has reached ``moment`` without an event."""
        if not self._advances or self.stops.has_news or self._calls or self._requests or self.stops:
            return False
        advance = self._advances[0]
        return advance.goal == moment and advance.look is not None and advance.look.skips_processes

    # -- moving time

    def _at_rest(self) -> None:
        if self._sleepers.due and (self.clock.is_running or self.overdue.is_clock_blocked()):
            self._sleepers.due.wake_all()
        must_wake = bool(self._sleepers.due) and not self._driver_gives_turns()
        is_asked = bool(self._advances or self.inspections)
        if not self._is_on or not (is_asked or self._calls or self._requests or self._is_auto or must_wake):
            return
        if self._is_auto and not (is_asked or must_wake) and self._workload.busy() and not self._is_worth_a_look():
            if not self.stops:
                self._let_run()
            self._make_calls()
        elif self._needs_survey:
            self._begin_survey()
        elif self.inspections:
            self.inspections.answer_next()
        elif self._requests:
            self._requests.pass_next()
        elif self._calls:
            if not self._is_unsettled():
                self._make_calls()
        elif self.stops:
            return
        elif must_wake:
            # All brokers know the time by now, so none of them records what the processes do with an earlier time.
            self._give_turn()
        elif self._advances:
            self._fulfil(self._advances[0])
        else:
            self._move_by_itself()

    def _is_worth_a_look(self) -> bool:
        """Whether the mode ``auto`` could jump now, unless a process holds it."""
        return not self.auto.forbid_jump() and self._next_look is None and not self._calls

    def _move_by_itself(self) -> None:
        # The test is not on this clock, so event logs vary anyway, and time runs without standing still first.
        is_held = self.is_busy and (self._is_unsettled() or not self._is_worth_a_look())
        if is_held or not self._may_jump(self._look(Look()), self.next_timer(), over_none):
            self._let_run()
            return
        self._halt()
        if (due := self.next_timer()) is not None and not self._is_unsettled() and not self.auto.find():
            self._step(due)

    def _may_jump(self, holds: list[Hold], deadline: int | None, force: Force) -> bool:
        """Ask the arbiter. If time is held, plan the next look."""
        goal, event = (math.inf if each is None else each for each in (deadline, self.next_timer()))
        how, _ = self._arbiter.move(holds, self.clock.state[0], goal, event, force)
        if how != JUMP and self._next_look is None:
            self._next_look = self._reactor.call_later(2 * self._arbiter.pause, self._look_again)
        return how == JUMP

    def _step(self, moment: int) -> None:
        """Move time to ``moment``, unless a client wants to stop time now."""
        now = self.clock.state[0]
        if moment > now:
            if self.stops.stop_for_guards():
                return
            self.stops.has_news, self._has_passed_holds = False, self._has_holds
            self._turn_arbiter.reset()
            self.outliving.note_jump()
            self.polling.note_move(is_to_timer=moment == self.next_timer())
            self._table.report_real_timers(self._drivers_look, moment - now)
            is_look = bool(self._advances) and self._advances[0].look is not None
            self._file_ages.is_needed |= self.outliving.has_had_block
            self._note_jump(now, moment, is_look=is_look)
        self.stops.has_news = self.stops.has_news or moment == self.next_timer()
        self.clock.move(moment)
        if self._has_children:
            self._begin_survey()
        else:
            self._reactor.stir()

    def _note_jump(self, now: int, moment: int, *, is_look: bool) -> None:
        """Log the jump for the times of files. A test may fill the disk on purpose, so that must not stop time."""
        try:
            self._file_ages.note_jump(self.clock.start + now, self.clock.start + moment, is_look=is_look)
        except OSError as error:
            if not self._has_lost_jump:
                self._has_lost_jump = True
                fact = f"a jump of the clock was not logged, so files may seem too new: {error.strerror}"
                reports.report(Finding("records-lost", fact, "free some space, or set TMPDIR to another file system"))

    def _fulfil(self, advance: Advance) -> None:
        """Called when all brokers are idle: move time towards the goal of a request, or answer the request."""
        self._halt()
        if advance.by is not None:
            advance.goal, advance.by = self.clock.state[0] + advance.by, None
        if self._must_settle_first(advance) or (advance.look is None and not self._may_advance(advance)):
            return
        self.polling.collect_events()
        now, due = self.clock.state[0], self.next_timer()
        if advance.look is not None and self.stops.has_misled(advance.goal) and not advance.look.is_first:
            advance.goal = None
        goal = now if advance.goal is None else advance.goal
        if now < goal and (holds := self.outliving.holds()):
            self._take_advance().error(errno.EDEADLK, f"the clock cannot move because {explain(holds)}")
        elif due is not None and due <= max(goal, now):
            self._step(due)
        elif now < goal:
            self._step(goal)
        elif advance.look is not None or not self.stops.stop_for_guards():
            # The look may pause or resume a sleep, so it comes before the next timer.
            processes = (
                {} if advance.look is None or advance.look.skips_processes else self._describe_processes(advance.look)
            )
            due = now if self._sleepers.due else self.next_timer()
            if advance.look is not None:
                due = self.stops.lead_into_guard(due)
            state = {**self.describe(), "next": self.to_seconds(due)}
            self._take_advance().respond(state | processes)

    def _must_settle_first(self, advance: Advance) -> bool:
        look, is_moving = advance.look, (advance.goal or 0) > self.clock.state[0]
        if look is not None and look.driver and (look.keeps_delays or not is_moving):
            # The test's threads stand still until the driver has its answer, so they could never lose a race.
            return self._workload.unsettled()
        return self._is_unsettled()

    def _may_advance(self, advance: Advance) -> bool:
        if self._next_look is not None:
            return False
        now, graced = self.clock.state[0], self._arbiter.graced
        goal = now if advance.goal is None else advance.goal
        holds = self._look(self._own_look())
        # An advance that is going to be rejected overrides nothing.
        may_jump = bool(self.outliving.holds()) or self._may_jump(holds, earliest(goal, self.next_timer()), over_all)
        advance.graced += self._arbiter.graced - graced
        if self._arbiter.awaits_only_nested:
            self.hurry_nested()
        return may_jump

    # -- waking processes

    def _driver_gives_turns(self) -> bool:
        """Whether the processes that are due wait for the driver, which also sees the test's threads."""
        if not self._drivers or not self._advances:
            return bool(self._drivers)
        look, goal = self._advances[0].look, self._advances[0].goal
        return look is not None and bool(look.driver) and (goal or 0) <= self.clock.state[0]

    def _give_turn(self) -> None:
        """Wake the next process that is due, once everything before it has settled."""
        if self._has_passed_holds:
            # The holds have had their grace period, so waiting for them again would be in vain.
            how = RUN
        elif self._is_unsettled() or self._next_look is not None:
            return
        else:
            now = self.clock.state[0]
            how, _ = self._turn_arbiter.move(self._look(self._own_look()), now, now, math.inf)
            if self._advances and self._turn_arbiter.awaits_only_nested:
                self.hurry_nested()
        if how == JUMP:
            self._sleepers.due.wake_next()
        elif how == RUN:
            self._sleepers.due.wake_all()
        else:
            self._next_look = self._reactor.call_later(self._turn_arbiter.pause, self._look_again)
            return
        self._turn_arbiter.reset()
        self._look_again()
        self._reactor.stir()

    def _note_waking(self, pid: int, limit: float | None) -> None:
        self._table.note_waking(pid)
        # This is for the report of a failed test. With an initial program, our stderr is the user's.
        if limit is not None and not self._workload.initial_program():
            # Inside a job, /usr/bin/timeout would get the notice clock-jumped, with the opposite advice.
            remedy = (
                "if it was only a guard against hangs, allow for the run time of jobs, or use /usr/bin/timeout as a "
                "command of the test itself"
            )
            fact = f"virtual time ended a `timeout` command after {limit:g} s"
            reports.report(Finding("timeout-expired", fact, remedy))

    def _is_stuck(self, turn: Turn, sleep: int) -> bool:
        if not self._is_on:
            return True
        steps = [each.look is not None and each.look.is_step for each in self._advances]
        is_driven = bool(self._drivers) or self._is_auto or not all(steps)
        return self.overdue.must_end(turn, sleep, is_driven=is_driven, is_in_step=any(steps))

    def _expire_if_unattended(self, timer: Timer, delay: float) -> None:
        def check() -> None:
            if (callback := timer.callback) is None:
                return
            # run_until() is no driver, but sends one request after another.
            if self._is_driven or self._reactor.monotonic() - self._asked_at < delay:
                self._reactor.call_later(thresholds.OVERDUE_POLL, check)
            else:
                timer.cancel()
                callback()

        self._reactor.call_later(delay, check)

    # -- looking at processes

    def _own_look(self) -> Look:
        # The driver applies the rule to its programs and members before it asks us to advance.
        driver = self._drivers_look
        return Look(passive=[*driver.passive, *driver.members], driver=driver.driver)

    def _describe_processes(self, look: Look) -> dict[str, Any]:
        holds = self._look(look)
        self._was_resting = not holds
        polling = {
            "event": self.to_seconds(self.polling.last_event),
            **self.polling.take_news(),
            "has_jobs": self._workload.has_jobs(),
        }
        return {"holds": holds, "inferred": self._table.inferred, "polling": polling, "delaying": races.is_delaying()}

    def _look(self, look: Look) -> list[Hold]:
        holds = []
        if look.programs or look.members or self.is_busy:
            holds = self._table.look(self.full_report(), look, has_commands=bool(self._workload.helpers()))
        else:
            self._table.clear()
        self._has_holds = bool(holds)
        return holds

    def _look_again(self) -> None:
        if self._next_look is not None:
            self._next_look.cancel()
            self._next_look = None
        self.note_change()
