"""Rank 0 moves the clock of the instance.

The clock jumps from one timer to the next, each time after a survey has shown that all brokers are idle
(``timekeeper.py``) and that no job is being started or killed. For ``clock.advance`` and the mode ``auto``, rank 0
applies the rule (``simtime/arbiter.py``) to its table of holds. ``clock.look`` is for a client that applies it.
"""

from __future__ import annotations

import errno
import itertools
import math
import os
from collections import deque
from collections.abc import Callable, Sequence

from pytest_flux.embedded.broker.clock.listener import Channel, ClockListener
from pytest_flux.embedded.broker.clock.nested import NestedInstance
from pytest_flux.embedded.broker.clock.outliving import OutlivingJobs
from pytest_flux.embedded.broker.clock.request_queue import RequestQueue
from pytest_flux.embedded.broker.clock.sleepers import Sleepers
from pytest_flux.embedded.broker.clock.start import MODES
from pytest_flux.embedded.broker.clock.table import HoldTable, Look
from pytest_flux.embedded.broker.clock.timekeeper import Report, Timekeeper, Workload, earliest, merge
from pytest_flux.embedded.broker.clock.turns import Turn
from pytest_flux.protocol.errors import FluxError
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock
from pytest_flux.simtime import reports, thresholds
from pytest_flux.simtime.activity import ProcessWatch
from pytest_flux.simtime.arbiter import JUMP, RUN, Arbiter, Force, over_all, over_none
from pytest_flux.simtime.descriptions import describe, explain
from pytest_flux.simtime.file_ages import FileAges
from pytest_flux.simtime.holds import CHANGED, FIRM, UNASKED, WAITING, Hold
from pytest_flux.system import clock_socket
from pytest_flux.system.process_table import has_exited

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.embedded.broker.overlay.peers import Child
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_UNASKED = Hold(
    UNASKED,
    owner="the test",
    reason="may want its jobs to keep running, since none of their processes waits for a time",
    remedy="to get further at once, use clock.advance() or clock.run_until()",
)
_PLANNED = Hold(WAITING, owner="a planned fault", reason="is waiting for the first job")

_ORDERED = ("job-ingest", "job-manager")
"""The services whose requests are processed one by one while time stands still (``request_queue.py``)."""

_CHANGING = (*_ORDERED, "resource", "sched")
"""The services whose requests may change what a client sees of the instance."""


class Advance:
    """A client's request to process everything that is due, and then to move time.

    ``goal`` is in microseconds since the start of the clock, and ``by`` is relative to the time at which the request
    is processed.
    """

    def __init__(
        self,
        request: Request,
        answered: Callable[[Request], None],
        goal: int | None = None,
        *,
        by: int | None = None,
        look: Look | None = None,
    ) -> None:
        self.request = request
        self.answered = answered
        self.goal = goal
        self.by = by
        self.look = look
        self.graced = 0.0


class LeadingTimekeeper(Timekeeper):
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
        self._inspections: dict[Request, Sequence[int]] = {}
        # Requests of clients that have stopped time.
        self._stops: set[Request] = set()
        # Requests of clients that want to stop time, with the arguments of :meth:`guard`.
        self._guards: dict[Request, tuple[int, int]] = {}
        # The moment that the last look has named as next only so that its client runs into a guard.
        self._guard_moment: int | None = None
        # Requests of clients that move time themselves: see :meth:`drive`.
        self._drivers: set[Request] = set()
        self._drivers_look = Look()
        self.planned: dict[Request, bool] = {}
        """The passive ``clock.hold`` requests, each with its ``until_submission``."""
        self.outliving = OutlivingJobs(workload.live_jobs, router, attributes)
        self._file_ages = FileAges(self.outliving.directory)
        self._has_news = True
        self._is_settled = False
        self._settled_moves = self._queries = 0
        self._listener: ClockListener | None = None
        self._sleepers = Sleepers(reactor, self._is_stuck, self._note_waking)
        self._table = HoldTable(reactor, self._sleepers, self._look_again)
        self._turn_arbiter = Arbiter()
        # Whether the last look has found holds, and whether time has last moved in spite of them.
        self._has_holds = self._has_passed_holds = False
        # In surveys, nested instances are children with negative numbers.
        self._nested: dict[int, NestedInstance] = {}
        self._events_of_exited = 0
        self._numbers = itertools.count(-1, -1)
        self._was_resting = False
        self._next_look: Timer | None = None
        self._asked_at = -math.inf
        clock.on_impatient_timer = self._expire_if_unattended

    # -- sleeping processes and nested instances

    def listen(self, path: str) -> None:
        """Open the clock socket, and publish its path to the programs that brokers start. Raises OSError."""
        self._listener = ClockListener(self._reactor, path, self._serve)
        os.environ[clock_socket.VARIABLE] = path

    def close(self) -> None:
        """Close the clock socket."""
        if self._listener is not None:
            self._listener.close()
            self._listener = None
            os.environ.pop(clock_socket.VARIABLE, None)
        self.outliving.close()
        self._file_ages.close()

    def _serve(self, channel: Channel, request: dict[str, Any]) -> None:
        if request.get("sleep") == 0 and not self._drivers:
            # Only a driver can tell when the test has settled, so there is no turn to wait for.
            channel.send(True)
        elif "sleep" in request:
            job, task = str(request.get("job", "")), str(request.get("task", ""))
            turn = Turn(int(request["pid"]), job, task, bool(request.get("watch")), bool(request.get("works")))
            self._sleepers.add(channel, turn, request["sleep"], or_real=bool(request.get("or_real")))
        elif "calling" in request:
            self._table.add_caller(channel, request)
        elif "alarm" in request:
            self._sleepers.set_alarm(int(request["pid"]), float(request["alarm"]))
            channel.send(True)
        elif "reach" in request:
            self._router.rpc("clock.look", {"to": request["reach"] / MICROSECONDS}, lambda _: channel.send(True))
        elif "off_clock" in request:
            self.outliving.note_off_clock(int(request["off_clock"]))
            channel.send(True)
        elif "join" in request:
            number = next(self._numbers)

            def leave() -> None:
                self._events_of_exited += self._nested.pop(number).job_events
                self.note_change()

            self._nested[number] = NestedInstance(channel, self.note_change, leave)
            self._send_state(number)
            self.note_change()
        else:
            channel.send(round(self.clock.time() * MICROSECONDS))

    def _note_waking(self, pid: int, limit: float | None) -> None:
        self._table.note_waking(pid)
        # This is for the report of a failed test. With an initial program, our stderr is the user's.
        if limit is not None and not self._workload.initial_program():
            remedy = "if it was only a guard against hangs, allow for the run time of jobs or use /usr/bin/timeout"
            reports.report(f"{reports.EXPIRED}a `timeout` command after {limit:g} s; {remedy}")

    def _children(self) -> list[int]:
        return [*self._overlay.online, *self._nested]

    def _send_state(self, child: int, answered: Callable[[Report], None] | None = None) -> None:
        if child < 0:
            self._nested[child].send_state(self._state(), answered)
        else:
            super()._send_state(child, answered)

    def _is_stuck(self) -> bool:
        """Whether time will not move for now: the clock has no driver, or waits for a job that is being killed."""
        is_held = not self._is_on or self._workload.unsettled() or any(each.unsettled for each in self._reports)
        return is_held or not self._is_driven

    @property
    def _is_driven(self) -> bool:
        return bool(self._drivers or self._advances) or self._is_auto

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

    # -- the mode

    @property
    def mode(self) -> str:
        """The mode of the clock: ``manual`` or ``auto``."""
        return self._attributes.get("clock.mode") or ""

    @property
    def _is_auto(self) -> bool:
        return not self._drivers and self.mode == "auto"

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
        self._has_news = self._has_news or service in _CHANGING
        self._queries += service in ("job-list", "job-info") and not is_own
        if message.topic == "job-ingest.submit":
            self.planned = {request: until for request, until in self.planned.items() if not until}
        if is_own or self._requests.is_passing or not self._is_on or service not in _ORDERED:
            return False
        if self._is_auto or self._is_busy:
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
        if (has_programs or self._is_busy) and not is_jump:
            self._look_again()
        self._reactor.stir()

    def _take_advance(self) -> Request:
        advance = self._advances.popleft()
        self._asked_at = self._reactor.monotonic()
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

    def guard(self, request: Request, after: int, job_events: int) -> None:
        """Stop time for a client (:meth:`stop_time`) after the first event that is later than ``after``.

        An event is a timer that is due, or a request that may change the instance. Time also stops once there are
        more than ``job_events`` job events.
        """
        self._guards[request] = after, job_events
        self._reactor.stir()

    def _count_events(self) -> int:
        """The job events so far, in nested instances too. A process that begins to sleep also counts as one."""
        nested = self._events_of_exited + sum(each.job_events for each in self._nested.values())
        return self._workload.job_events() + nested + self._sleepers.count

    def _due_guards(self) -> list[Request]:
        now, count = self.clock.state[0], self._count_events()
        return [
            request
            for request, (after, job_events) in self._guards.items()
            if job_events < count or (self._has_news and after < now)
        ]

    def _stop_for_guards(self) -> bool:
        """Stop time for the clients that have not seen the latest events. Return whether there are any."""
        guards = self._due_guards()
        for request in guards:
            self.stop_time(request)
        return bool(guards)

    def stop_time(self, request: Request) -> None:
        """Answer a request. From now on time stands still, until the request is passed to :meth:`let_go`."""
        self._guards.pop(request, None)
        if request in self._stops:
            return
        self._stops.add(request)
        self._halt()
        for advance in self._advances:
            if advance.look is not None:
                # The client that stops time may cause events, so the goal of a look may be too late now.
                advance.goal = None
        request.respond({**self.describe(), "job_events": self._count_events()})

    def let_go(self, request: Request) -> None:
        """Undo :meth:`guard`, :meth:`stop_time` and :meth:`drive`."""
        self._guards.pop(request, None)
        self._stops.discard(request)
        if request in self._drivers:
            self._drivers.remove(request)
            self._drivers_look = Look()
        if self._is_busy:
            self._look_again()
        self._reactor.stir()

    def describe(self) -> dict[str, Any]:
        """The answer to ``clock.now``."""
        return {"now": self.clock.time(), "mode": self.mode, "running": self.clock.is_running, "busy": self._is_busy}

    # -- showing the table of holds

    def inspect(self, request: Request, programs: Sequence[int]) -> None:
        """Answer ``clock.holds`` after a survey, or without one if a broker stays busy."""
        self._inspections[request] = programs
        self._reactor.call_later(thresholds.INSPECTION_SURVEY, lambda: self._answer_inspection(request))
        self.note_change()

    def _answer_inspection(self, request: Request) -> None:
        if (programs := self._inspections.pop(request, None)) is None:
            return
        # Use separate watches, because each look of the table's watch counts towards a jump.
        report, look, of_programs = self._report(), self._drivers_look, ProcessWatch()
        found = self._table.of_processes(ProcessWatch(), report, look._replace(programs=[*look.programs, *programs]))
        holds = [*self._holds_of_brokers(), *(self.outliving.holds() or found), *look.holds, *self._holds_of_auto()]
        holds = [describe(each) for each in holds if each.kind != CHANGED]
        of_programs.look(programs, (), ())
        graced = self._advances[0].graced if self._advances else 0.0
        is_in_grace = self._advances and holds and all(each.kind != FIRM for each in holds)
        state = {
            "holds": holds,
            "text": explain(holds),
            "next": self._seconds(self._next()),
            "is_stopped": not self._is_driven,
            "graced": graced + (thresholds.LONGEST_GRACE if is_in_grace else 0.0),
            "job_events": self._count_events() - self._sleepers.count,
            "queries": self._queries,
            "sleeps": [(end, pid not in of_programs.cpu) for pid, end in self._sleepers.real_ends.items()],
            "has_client": not of_programs.cpu.keys().isdisjoint((*report.clients, *self._sleepers.pids)),
        }
        request.respond(self.describe() | state)
        self._reactor.stir()

    def _holds_of_brokers(self) -> list[Hold]:
        """The reasons why time stands still before the arbiter is even asked."""
        asked = sorted(self._asked) if self._surveyed is not None else ()
        owners = ("a nested instance" if each < 0 else f"rank {each} or one of its descendants" for each in asked)
        holds = [Hold(FIRM, owner=owner, reason="is busy or does not respond") for owner in owners]
        if self._workload.unsettled():
            holds.append(Hold(FIRM, owner="a job", reason="is being started or killed"))
        return holds + [Hold(FIRM, owner="a fault", reason="is being injected or checked") for _ in self._stops]

    # -- surveys

    def note_change(self) -> None:
        """Called when the last survey is outdated: a process has started or exited, or there is an earlier timer."""
        self._is_settled = False

    def _child_changed(self, child: Child) -> None:
        self._is_settled = False
        super()._child_changed(child)

    def _begin_survey(self) -> None:
        moves, moment = self._moves, self.clock.state[0]
        self._is_settled = True

        def surveyed(report: Report) -> None:
            # If a change was reported during the survey, another survey is needed.
            self._is_settled = self._is_settled and not report.moved
            self._settled_moves = moves
            if report.moved and self._is_quiet_goal(moment):
                # All brokers know the time, and only heartbeats are under way. They settle while the client works.
                self._fulfil(self._advances[0])
                self._begin_survey()
            else:
                self._at_rest()

        self.survey(surveyed)

    def _is_quiet_goal(self, moment: int) -> bool:
        """Whether the only thing to do is to tell a client that time has reached ``moment`` without an event."""
        if not self._advances or self._has_news or self._calls or self._requests or self._stops:
            return False
        advance = self._advances[0]
        return advance.goal == moment and advance.look is not None and advance.look.skips_processes

    @property
    def _has_children(self) -> bool:
        return bool(self._overlay.online or self._nested)

    @property
    def _reports(self) -> Sequence[Report]:
        """The answers of the children to the last survey."""
        return self._answers if self._has_children else ()

    @property
    def _is_busy(self) -> bool:
        """Whether processes exist here or, according to the last survey, in the subtree."""
        return self._workload.busy() or (self._is_settled and any(each.busy for each in self._reports))

    def _next(self) -> int | None:
        return earliest(self.clock.due(), *(each.due for each in self._reports))

    # -- moving time

    def _at_rest(self) -> None:
        if self._is_turn_overdue() or self.clock.is_running:
            self._sleepers.due.wake_all()
        must_wake = bool(self._sleepers.due) and not self._driver_gives_turns()
        is_asked = bool(self._advances or self._inspections)
        if not self._is_on or not (is_asked or self._calls or self._requests or self._is_auto or must_wake):
            return
        if self._is_auto and not (is_asked or must_wake) and self._workload.busy() and not self._is_worth_a_look():
            if not self._stops:
                self._let_run()
            self._make_calls()
        elif self._has_children and not (self._is_settled and self._moves == self._settled_moves):
            self._begin_survey()
        elif self._inspections:
            self._answer_inspection(next(iter(self._inspections)))
        elif self._requests:
            self._requests.pass_next()
        elif self._calls:
            if not self._workload.unsettled():
                self._make_calls()
        elif self._stops:
            return
        elif must_wake:
            # All brokers know the time by now, so none of them records what the processes do with an earlier time.
            self._give_turn()
        elif self._advances:
            self._fulfil(self._advances[0])
        else:
            self._move_by_itself()

    def _driver_gives_turns(self) -> bool:
        """Whether the processes that are due wait for the driver, which also sees the test's threads."""
        if not self._drivers or not self._advances:
            return bool(self._drivers)
        look, goal = self._advances[0].look, self._advances[0].goal
        return look is not None and bool(look.driver) and (goal or 0) <= self.clock.state[0]

    def _is_turn_overdue(self) -> bool:
        """A job that is being killed holds time until it exits, which may need the end of its sleep."""
        is_blocked = self._sleepers.due and self._workload.unsettled()
        cause = [self._workload.job_events()] if is_blocked else []
        return self._table.has_lapsed("turn", cause, thresholds.TURN_BESIDE_KILL)

    def _give_turn(self) -> None:
        """Wake the next process that is due, once everything before it has settled."""
        if self._has_passed_holds:
            # The holds have had their grace period, so waiting for them again would be in vain.
            how = RUN
        elif self._workload.unsettled() or self._next_look is not None:
            return
        else:
            now = self.clock.state[0]
            how, _ = self._turn_arbiter.move(self._look(self._own_look()), now, now, math.inf)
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

    def _own_look(self) -> Look:
        # The driver applies the rule to its programs and members before it asks us to advance.
        driver = self._drivers_look
        return Look(passive=[*driver.passive, *driver.members], driver=driver.driver)

    def _holds_of_auto(self) -> list[Hold]:
        """The mode ``auto`` cannot see the test, so it guesses what the test is waiting for."""
        if not self._is_auto:
            return []
        timers = (self._sleepers.has_deadline, *(each.has_timer for each in self._nested.values()))
        if self._is_busy and not (any(timers) or self._table.scripts or self.planned):
            # Tests use `sleep inf` to keep a job running, so it must not reach its time limit immediately.
            return [_UNASKED]
        is_idle = self.planned and not self._workload.has_jobs() and all(each.due is None for each in self._reports)
        since = [self.clock.time()] if is_idle and self.clock.count_timers() <= len(self.planned) else []
        # A test may also do nothing but wait for the fault, which is then listed as missed.
        return (
            [_PLANNED] if not self._table.has_lapsed("fault", since, thresholds.PLANNED_FAULT_LAPSE) and since else []
        )

    def _is_worth_a_look(self) -> bool:
        """Whether the mode ``auto`` could jump now, unless a process holds it."""
        if self._table.has_lapsed("outlived", outlived := self.outliving.holds(), thresholds.OUTLIVING_LAPSE):
            self.outliving.end_jobs()
        return self._next_look is None and not (self._calls or outlived or _UNASKED in self._holds_of_auto())

    def _move_by_itself(self) -> None:
        # The test is not on this clock, so event logs vary anyway, and time runs without standing still first.
        is_held = self._is_busy and (self._workload.unsettled() or not self._is_worth_a_look())
        if is_held or not self._may_jump(self._look(Look()), self._next(), over_none):
            self._let_run()
            return
        self._halt()
        if (due := self._next()) is not None and not self._workload.unsettled() and not self._holds_of_auto():
            self._step(due)

    def _may_jump(self, holds: list[Hold], deadline: int | None, force: Force) -> bool:
        """Ask the arbiter. If time is held, plan the next look."""
        goal, event = (math.inf if each is None else each for each in (deadline, self._next()))
        how, _ = self._arbiter.move(holds, self.clock.state[0], goal, event, force)
        if how != JUMP and self._next_look is None:
            self._next_look = self._reactor.call_later(2 * self._arbiter.pause, self._look_again)
        return how == JUMP

    def _let_run(self) -> None:
        if not self.clock.is_running:
            self.clock.run()
            self._send_state_to_all()

    def _halt(self) -> None:
        if self.clock.is_running:
            self.clock.stop()
            self._send_state_to_all()

    def _step(self, moment: int) -> None:
        """Move time to ``moment``, unless a client wants to stop time now."""
        now = self.clock.state[0]
        if moment > now:
            if self._stop_for_guards():
                return
            self._has_news, self._has_passed_holds = False, self._has_holds
            self._turn_arbiter.reset()
            self.outliving.note_jump()
            self._table.report_real_timers(self._drivers_look, moment - now)
            is_look = bool(self._advances) and self._advances[0].look is not None
            self._file_ages.is_needed = self.outliving.has_had_block
            self._file_ages.note_jump(self.clock.start + now, self.clock.start + moment, is_look=is_look)
        self._has_news = self._has_news or moment == self._next()
        self.clock.move(moment)
        if self._has_children:
            self._begin_survey()
        else:
            self._reactor.stir()

    def _fulfil(self, advance: Advance) -> None:
        """Called when all brokers are idle: move time towards the goal of a request, or answer the request."""
        self._halt()
        if advance.by is not None:
            advance.goal, advance.by = self.clock.state[0] + advance.by, None
        if self._workload.unsettled() or (advance.look is None and not self._may_advance(advance)):
            return
        now, due = self.clock.state[0], self._next()
        if advance.look is not None and self._guard_moment is not None:
            if advance.goal == self._guard_moment != due and not advance.look.is_first and not self._due_guards():
                # The guard has gone in the meantime, so nothing is due at this moment.
                advance.goal = None
            self._guard_moment = None
        goal = now if advance.goal is None else advance.goal
        if now < goal and (holds := self.outliving.holds()):
            self._take_advance().error(errno.EDEADLK, f"the clock cannot move because {explain(holds)}")
        elif due is not None and due <= max(goal, now):
            self._step(due)
        elif now < goal:
            self._step(goal)
        elif advance.look is not None or not self._stop_for_guards():
            # The look may pause or resume a sleep, so it comes before the next timer.
            processes = (
                {} if advance.look is None or advance.look.skips_processes else self._describe_processes(advance.look)
            )
            due = now if self._sleepers.due else self._next()
            if advance.look is not None and due != now and self._due_guards():
                # The client must not jump over the guard, but a look also happens while its threads still run. So
                # stop only when it asks to move on.
                due = self._guard_moment = now + 1
            state = {**self.describe(), "next": self._seconds(due)}
            self._take_advance().respond(state | processes)

    def _may_advance(self, advance: Advance) -> bool:
        if self._next_look is not None:
            return False
        now, graced = self.clock.state[0], self._arbiter.graced
        goal = now if advance.goal is None else advance.goal
        holds = self._look(self._own_look())
        # An advance that is going to be rejected overrides nothing.
        may_jump = bool(self.outliving.holds()) or self._may_jump(holds, earliest(goal, self._next()), over_all)
        advance.graced += self._arbiter.graced - graced
        return may_jump

    def _seconds(self, moment: int | None) -> float | None:
        return None if moment is None else (moment + self.clock.start) / MICROSECONDS

    # -- processes

    def _describe_processes(self, look: Look) -> dict[str, Any]:
        holds = self._look(look)
        self._was_resting = not holds
        return {"holds": holds, "inferred": self._table.inferred}

    def _look(self, look: Look) -> list[Hold]:
        holds = []
        if look.programs or look.members or self._is_busy:
            holds = self._table.look(self._report(), look, has_commands=bool(self._workload.helpers()))
        else:
            self._table.clear()
        self._has_holds = bool(holds)
        return holds

    def _report(self) -> Report:
        report = merge([self._own_report(), *self._reports])
        # A short batch script can start and end between two looks. Its brokers then shut down, but looks ignore them.
        scripts = (each.initial_program for each in self._reports if each.initial_program)
        return report._replace(unsettled=report.unsettled or any(map(has_exited, scripts)))

    def _look_again(self) -> None:
        if self._next_look is not None:
            self._next_look.cancel()
            self._next_look = None
        self._is_settled = False
