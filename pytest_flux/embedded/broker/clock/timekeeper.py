"""How the brokers of an instance agree on a time that stops and jumps (``flux-start --clock``).

The promise to a test: when ``advance`` returns, everything that became due on any rank has happened, in the right
order, with all its consequences, including messages between brokers. So there are two questions: what time is it, and
when may the clock be moved?

*What time is it?* Only rank 0 decides. It sends the state of its clock down the tree. Each broker passes this on
before it does anything at the new time. Links keep messages in order, so no broker receives a message that was sent
at 10:00 while its own clock shows 9:00. Shared memory would be faster, but any rank could damage the file, and
everything else in an instance is communicated by messages.

*When may the clock be moved?* A broker is idle if its reactor has nothing to do: no callback, no readable socket, no
work delayed by ``Reactor.batch``. But all brokers may be idle while a message is on its way. So rank 0 makes
*surveys* down the tree: each broker waits until it and its subtree are idle, then reports whether any messages have
passed its links since its last report. Time may move after a survey in which no broker has seen a message. Then no
message can be on its way, because links keep messages in order: each message arrives, and is counted, before the
survey or report that was sent after it on the same link. And a broker that is idle sends nothing until it receives a
message. (Mattern's algorithm counts messages instead, because it does not assume that they stay in order.) A broker
without children makes no survey.

*What does time wait for?* A report also says when the next timer in the subtree is due, and whether processes are
running there. The clock jumps from one due timer to the next. In the mode ``auto`` it jumps by itself, except while a
process of a job or of ``flux exec`` is running: then it runs at the pace of the system's clock. In the mode
``manual`` it only moves on request. Time also waits for jobs that are being started or killed. If a request of a
local client starts a process, or sets a timer that is due earlier than reported, the broker notifies its parent that
its report is outdated.

*In which order do requests take effect?* If a test submits two jobs, the second may arrive before the first has been
scheduled. What happens first would then depend on the speed of the machine. So while time stands still, rank 0
processes the requests of clients to the job manager one by one: each only when the previous one has had all its
effects. While processes are running, there is no such order, and no request is delayed: a task may have to submit a
job before it reacts to a signal.

*What if a broker fails?* A rank that dies cannot answer a survey: its parent drops it, and time continues. A rank
that joins gets the time with its first message. A suspended rank (SIGSTOP) stops time, and the client of ``advance``
gets a timeout. If rank 0 dies, the instance ends. When brokers leave the state "run", their clocks begin to run by
themselves, so that no shutdown has to wait for a client to advance time.
"""

from __future__ import annotations

import contextlib
import errno
from collections import deque
from collections.abc import Callable
from functools import partial

from pytest_flux.embedded.broker.overlay.peers import HEARTBEAT, Child
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import CONTROL, Message
from pytest_flux.protocol.record import NamedTuple
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

MODES = ("manual", "auto")
FOLLOW = "clock-follow"
"""The service through which brokers exchange the state of their clocks."""

_PATIENCE = 2.0
"""Seconds of real time that the clock waits for a helper, and that a request waits for all brokers to be idle."""

_ORDERED = ("job-ingest", "job-manager")
"""The services whose requests are processed one by one while time stands still."""

_CHANGING = (*_ORDERED, "resource", "sched")
"""The services whose requests may change what a client sees of the instance."""

_DEFAULT_START = 946684800.0
"""2000-01-01, a Saturday. The start is constant, so that the event logs of two runs can be compared byte by byte."""

LAST_DATE = 253402300800.0
"""The end of the year 9999, the last moment that Python's dates can represent, rounded up."""


class Report(NamedTuple):
    """The result of a survey of a subtree: its next due timer, whether processes run, whether messages passed."""

    due: int | None = None
    busy: bool = False
    moved: bool = False


class Activity(NamedTuple):
    """Work in this process for which time must wait.

    ``busy`` tells whether processes of jobs are running, ``unsettled`` whether jobs are being started or killed.
    ``helpers`` are the running commands of cron and of housekeeping. Most of them take a moment, and the following
    events depend on them. But some may themselves wait for time to pass, so the wait for them has a limit.
    """

    busy: Callable[[], bool]
    unsettled: Callable[[], bool]
    helpers: Callable[[], set[object]]


class Advance:
    """A client's request to process everything that is due, and then to move time to ``goal``, in microseconds.

    ``by`` is a goal relative to the time at which the request is processed. With ``is_step``, time moves to the next
    due timer, but only if that is not later than the goal. ``answered`` is called after the answer.
    """

    def __init__(
        self,
        request: Request,
        goal: int | None,
        answered: Callable[[Request], None],
        *,
        by: int | None = None,
        is_step: bool = False,
    ) -> None:
        self.request = request
        self.goal = goal
        self.by = by
        self.answered = answered
        self.is_step = is_step
        self.has_stepped = False


def make_clock(attributes: Attributes) -> VirtualClock:
    """Make the clock that the attributes ``clock.mode`` and ``clock.start`` describe. ValueError for invalid ones."""
    mode = attributes.get("clock.mode")
    if mode is None:
        raise ValueError("clock.start needs clock.mode=manual or auto")
    if mode not in MODES:
        raise ValueError(f"clock.mode={mode}: {' or '.join(MODES)} is expected")
    start = attributes.get("clock.start")
    return VirtualClock(_DEFAULT_START if start is None else _parse_start(start))


def _parse_start(text: str) -> float:
    from datetime import datetime, timezone

    with contextlib.suppress(ValueError):
        try:
            seconds = float(text)
        except ValueError:
            moment = datetime.fromisoformat(text)
            seconds = (moment if moment.tzinfo else moment.replace(tzinfo=timezone.utc)).timestamp()
        if 0 <= seconds < LAST_DATE:
            return seconds
    raise ValueError(f"clock.start={text}: seconds since 1970 are expected, or a later time such as 2030-01-31T12:00")


def continue_time(clock: VirtualClock, attributes: Attributes, checkpoints: list[Any]) -> None:
    """Set the clock of a restarted instance to the time after the latest of its checkpoints.

    The time is rounded up to a full second. So the next start does not depend on how many milliseconds the shutdown
    took. Checkpoints may come from an untrusted source, so those without a valid time are ignored.
    """
    found = [each.get("timestamp") for each in checkpoints if isinstance(each, dict)]
    last = max((each for each in found if isinstance(each, (int, float)) and 0 < each < LAST_DATE), default=None)
    if last is not None:
        _begin_at(clock, attributes, (int(last) + 1) * MICROSECONDS)


def _begin_at(clock: VirtualClock, attributes: Attributes, start: int) -> None:
    """Set the start of the clock, in microseconds since the epoch. Timers are still due after the same delays."""
    if start != clock.start:
        clock.start = start
        attributes.correct("broker.starttime", f"{start / MICROSECONDS:.2f}")


class Timekeeper:
    """Copies the parent's clock, and answers the parent's surveys for this broker and its subtree."""

    def __init__(
        self,
        clock: VirtualClock,
        reactor: Reactor,
        router: Router,
        overlay: Overlay,
        attributes: Attributes,
        activity: Activity,
    ) -> None:
        self.clock = clock
        self._reactor = reactor
        self._router = router
        self._overlay = overlay
        self._attributes = attributes
        self._activity = activity
        self._is_on = False
        self._moves = 0
        self._moves_reported = 0
        self._last = Report()
        self._survey = 0
        self._asked: set[int] = set()
        self._answers: list[Report] = []
        self._surveyed: Callable[[Report], None] | None = None
        reactor.on_idle = self._idle
        overlay.tracers.append(self._count)
        overlay.on_change.append(self._child_changed)

    def _count(self, _direction: str, _rank: int, message: Message) -> None:
        is_ours = (message.topic or "").startswith(FOLLOW)
        if not is_ours and not (message.type == CONTROL and message.aux1 == HEARTBEAT):
            self._moves += 1

    def _child_changed(self, child: Child) -> None:
        if child.is_online:
            # Send the state later, because the first message to the child must be the answer to its hello.
            self._reactor.call_soon(partial(self._send_state, "set", child.rank))

    # -- the time

    def _state(self) -> dict[str, Any]:
        moment, base = self.clock.state
        return {
            "start": self.clock.start,
            "moment": moment,
            "base": base,
            "mode": self._attributes.get("clock.mode"),
        }

    def _send_state(self, method: str, rank: int, answered: Callable[[Message], None] | None = None) -> None:
        self._router.rpc(f"{FOLLOW}.{method}", self._state(), answered, nodeid=rank)

    def _send_state_to_all(self) -> None:
        for rank in self._overlay.online:
            self._send_state("set", rank)

    def take_state(self, request: Request) -> None:
        """Copy the state of the parent's clock from a request. Raises ProtocolError."""
        base = request.json().get("base")
        _begin_at(self.clock, self._attributes, request.field("start", int))
        self.clock.follow(request.field("moment", int), base if isinstance(base, int) else None)
        self._attributes.set("clock.mode", request.field("mode", str))
        self._reactor.stir()

    def set(self, request: Request) -> None:
        """Copy the state of the parent's clock, and pass it on to the children. Raises ProtocolError."""
        self.take_state(request)
        self._send_state_to_all()

    def state_changed(self, state: str) -> None:
        """Called when the broker has entered ``state``.

        Time can stand still only in the state "run". When the broker leaves this state, start its clock.
        """
        is_on = state == "run"
        if self._is_on and not is_on:
            self._release()
        self._is_on = is_on
        self._reactor.stir()

    def _release(self) -> None:
        self.clock.run()
        self._send_state_to_all()

    # -- surveys

    def survey(self, surveyed: Callable[[Report], None]) -> None:
        """When this subtree is idle, call ``surveyed`` with a report."""
        self._survey += 1
        self._surveyed = surveyed
        self._answers = []
        self._asked = set(self._overlay.online)
        for rank in list(self._asked):
            self._send_state("settle", rank, partial(self._answered, self._survey, rank))
        self._reactor.stir()

    def _answered(self, survey: int, rank: int, message: Message) -> None:
        if survey != self._survey:
            return
        self._asked.discard(rank)
        if not message.errnum:
            answer = message.json()
            self._answers.append(Report(answer["due"], answer["busy"], answer["moved"]))
        else:
            # The child is lost. Report a change, because its loss causes further work.
            self._answers.append(Report(moved=True))

    def _idle(self) -> None:
        if self._surveyed is None:
            self._at_rest()
        elif not self._asked:
            surveyed, self._surveyed = self._surveyed, None
            self._last = self._report()
            surveyed(self._last)

    def _report(self) -> Report:
        moved = self._moves != self._moves_reported
        self._moves_reported = self._moves
        far = self._answers
        return Report(
            _first(self.clock.due(), *(each.due for each in far)),
            self._activity.busy() or any(each.busy for each in far),
            moved or any(each.moved for each in far),
        )

    def _at_rest(self) -> None:
        """Called when this process becomes idle and there is no survey."""
        due, busy = self.clock.due(), self._activity.busy()
        known = self._last.due
        if busy != self._last.busy or (due is not None and (known is None or due < known)):
            self._last = self._last._replace(due=_first(due, known), busy=busy)
            self.note_change()

    def note_change(self) -> None:
        """Tell the parent that the last report of this subtree is outdated."""
        self._router.rpc(f"{FOLLOW}.changed", {}, upstream=True)


class LeadingTimekeeper(Timekeeper):
    """The timekeeper of rank 0, which decides what time it is."""

    def __init__(
        self,
        clock: VirtualClock,
        reactor: Reactor,
        router: Router,
        overlay: Overlay,
        attributes: Attributes,
        activity: Activity,
    ) -> None:
        super().__init__(clock, reactor, router, overlay, attributes, activity)
        self._advances: deque[Advance] = deque()
        self._calls: list[Callable[[], None]] = []
        self._requests: deque[Message] = deque()
        self._is_passing = False
        self._timeout: Timer | None = None
        self._slow: set[object] = set()
        self._patience: Timer | None = None
        # Requests of clients that have stopped time.
        self._stops: set[Request] = set()
        # Requests of clients that want to stop time, with the argument ``after`` of :meth:`guard`.
        self._guards: dict[Request, int] = {}
        self._has_news = True
        self._is_settled = False
        self._settled_moves = 0

    @property
    def mode(self) -> str:
        """The mode of the clock: ``manual`` or ``auto``."""
        return self._attributes.get("clock.mode") or ""

    def set_mode(self, mode: str) -> None:
        """Change the mode. FluxError EINVAL for an unknown mode."""
        if mode not in MODES:
            raise FluxError(errno.EINVAL, f"clock mode {mode!r}: {' or '.join(MODES)} is expected")
        self._take_requests()
        self._attributes.set("clock.mode", mode)
        if self._is_on:
            # Stop the clock only in the state "run": a clock that stands still would delay the shutdown.
            self.clock.stop()
        self._send_state_to_all()
        self._reactor.stir()

    def put_off(self, message: Message) -> bool:
        """Queue a request if previous requests have not had all their effects yet. Return whether it was queued."""
        is_own = message.routes == [self._router.uuid]
        service = (message.topic or "").partition(".")[0]
        self._has_news = self._has_news or service in _CHANGING
        if is_own or self._is_passing or not self._is_on or service not in _ORDERED:
            return False
        if self.mode == "auto" or self._is_busy:
            self._take_requests()
            return False
        self._requests.append(message)
        if len(self._requests) == 1:
            self._wait_for_rest()
        self._reactor.stir()
        return True

    def _wait_for_rest(self) -> None:
        # A suspended rank never becomes idle. So limit the wait, and then process the requests anyway.
        self._timeout = self._reactor.call_later(_PATIENCE, self._take_requests)

    def _take_requests(self) -> None:
        while self._requests:
            self._take_request()

    def _take_request(self) -> None:
        if self._timeout is not None:
            self._timeout.cancel()
        message = self._requests.popleft()
        if self._requests:
            self._wait_for_rest()
        self._is_passing = True
        try:
            self._router.request(message)
        finally:
            self._is_passing = False
        self._reactor.stir()

    def _release(self) -> None:
        self._take_requests()
        while self._advances:
            advance = self._advances.popleft()
            advance.request.error(errno.ECANCELED, "the instance shuts down: time cannot be moved")
            advance.answered(advance.request)
        super()._release()

    def add(self, advance: Advance) -> None:
        """Queue a request to move time. FluxError EAGAIN if the instance is not in the state "run"."""
        if not self._is_on:
            raise FluxError(errno.EAGAIN, "time can only be moved while the instance is in the state 'run'")
        self._advances.append(advance)
        self._reactor.stir()

    def call_at_rest(self, callback: Callable[[], None]) -> None:
        """Call ``callback`` once everything that is due now has happened. Time does not move before that."""
        self._calls.append(callback)
        self._reactor.stir()

    def guard(self, request: Request, after: int) -> None:
        """Stop time for a client (:meth:`stop_time`) after the first event that is later than ``after``.

        An event is a timer that is due, or a request that may change the instance.
        """
        self._guards[request] = after
        self._reactor.stir()

    def stop_time(self, request: Request) -> None:
        """Answer a request. From now on time stands still, until the request is passed to :meth:`let_go`."""
        self._guards.pop(request, None)
        if request in self._stops:
            return
        self._stops.add(request)
        self._halt()
        request.respond(self.describe())

    def let_go(self, request: Request) -> None:
        """Undo :meth:`guard` and :meth:`stop_time`."""
        self._guards.pop(request, None)
        self._stops.discard(request)
        self._reactor.stir()

    def _make_calls(self) -> None:
        calls, self._calls = self._calls, []
        for callback in calls:
            self._reactor.call(callback)
        if calls:
            self._reactor.stir()

    def drop(self, request: Request) -> None:
        """Drop the request of a client that has disconnected."""
        self._advances = deque(advance for advance in self._advances if advance.request is not request)

    def waiting(self) -> list[int]:
        """The children that have not answered the current survey yet."""
        return sorted(self._asked) if self._surveyed is not None else []

    def note_change(self) -> None:
        """Called when the last survey is outdated.

        A process has started or ended, or a new timer is due before all others.
        """
        self._is_settled = False

    @property
    def _is_busy(self) -> bool:
        """Whether processes are running here or, according to the last survey, in the subtree."""
        return self._activity.busy() or (self._is_settled and any(each.busy for each in self._answers))

    def _child_changed(self, child: Child) -> None:
        self._is_settled = False
        super()._child_changed(child)

    def _at_rest(self) -> None:
        is_auto = self.mode == "auto"
        if not self._is_on or not (self._advances or self._calls or self._requests or is_auto):
            return
        if is_auto and not self._advances and self._activity.busy():
            if not self._stops:
                self._let_run()
            self._make_calls()
        elif self._overlay.online and not (self._is_settled and self._moves == self._settled_moves):
            self._begin_survey()
        elif self._requests:
            self._take_request()
        elif self._calls:
            if not self._activity.unsettled():
                self._make_calls()
        elif self._stops:
            return
        elif self._advances:
            self._fulfil(self._advances[0])
        elif self._is_busy and self._overlay.online:
            self._let_run()
        else:
            self._halt()
            due = self._next()
            if due is not None:
                self._step(due)

    def _next(self) -> int | None:
        far = self._answers if self._overlay.online else ()
        return _first(self.clock.due(), *(each.due for each in far))

    def _begin_survey(self) -> None:
        moves = self._moves
        self._is_settled = True

        def surveyed(report: Report) -> None:
            # If a change was reported during the survey, another survey is needed.
            self._is_settled = self._is_settled and not report.moved
            self._settled_moves = moves
            self._at_rest()

        self.survey(surveyed)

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
        if self._has_news and moment > now:
            guards = [request for request, after in self._guards.items() if after < now]
            for request in guards:
                self.stop_time(request)
            if guards:
                return
            self._has_news = False
        self._has_news = self._has_news or moment == self._next()
        self.clock.move(moment)
        if self._overlay.online:
            self._begin_survey()
        else:
            self._reactor.stir()

    def _fulfil(self, advance: Advance) -> None:
        """Called when all brokers are idle: move time towards the goal of a request, or answer the request."""
        self._halt()
        if self._activity.unsettled() or self._waits_for_helpers():
            return
        now, due = self.clock.state[0], self._next()
        if advance.by is not None:
            advance.goal, advance.by = now + advance.by, None
        if advance.is_step:
            is_due = due is not None and (advance.goal is None or due <= advance.goal)
            advance.is_step, advance.has_stepped = False, is_due
            advance.goal = due if is_due else now
        goal = now if advance.goal is None else advance.goal
        if due is not None and due <= goal:
            self._step(due)
        elif now < goal:
            self._step(goal)
        else:
            self._advances.popleft()
            advance.request.respond({**self.describe(), "next": self._seconds(due), "stepped": advance.has_stepped})
            advance.answered(advance.request)
            self._reactor.stir()

    def _waits_for_helpers(self) -> bool:
        helpers = self._activity.helpers()
        self._slow &= helpers
        waits = bool(helpers - self._slow)
        if waits and self._patience is None:
            self._patience = self._reactor.call_later(_PATIENCE, self._give_up)
        elif not waits and self._patience is not None:
            self._patience.cancel()
            self._patience = None
        return waits

    def _give_up(self) -> None:
        self._patience = None
        self._slow = self._activity.helpers()
        self._reactor.stir()

    def _seconds(self, moment: int | None) -> float | None:
        return None if moment is None else (moment + self.clock.start) / MICROSECONDS

    def describe(self) -> dict[str, Any]:
        """The answer to ``clock.now``."""
        return {
            "now": self.clock.time(),
            "mode": self.mode,
            "running": self.clock.is_running,
            "busy": self._is_busy,
            "waiting": self.waiting(),
            "unsettled": self._activity.unsettled(),
        }


def _first(*moments: int | None) -> int | None:
    """The earliest of ``moments``, of which some may be None; None if all are None."""
    return min((moment for moment in moments if moment is not None), default=None)
