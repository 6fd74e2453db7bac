"""`clock`: control the time of an instance with a virtual clock. flux-core has no such service."""

from __future__ import annotations

import errno
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.clock.holds import Hold
from pytest_flux.embedded.broker.clock.advance import Advance
from pytest_flux.embedded.broker.clock.leader import LeadingTimekeeper
from pytest_flux.embedded.broker.clock.nested import NestedTimekeeper
from pytest_flux.embedded.broker.clock.start import LAST_DATE, SHARED
from pytest_flux.embedded.broker.clock.table import Look
from pytest_flux.embedded.broker.clock.timekeeper import FOLLOW, Timekeeper, Workload
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.message import USERID_UNKNOWN, Message, encode_json
from pytest_flux.protocol.stdlog import LOG_ERR, format_timestamp
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.reactor.clock import Timer
    from pytest_flux.reactor.reactor import Reactor

_LAST_TIMER = 1e16
"""Seconds since the epoch. No timer is due later."""


def make_timekeeper(
    reactor: Reactor, router: Router, overlay: Overlay, attributes: Attributes, log: BrokerLog, workload: Workload
) -> tuple[Timekeeper, list[Service]]:
    """Create the timekeeper of a broker that has a virtual clock, and its services."""
    assert isinstance(reactor.clock, VirtualClock)
    arguments = reactor.clock, reactor, router, overlay, attributes, workload
    keeper: Timekeeper
    services: list[Service] = []
    if attributes.get("clock.mode") == SHARED:
        keeper = NestedTimekeeper(*arguments)
        if router.rank == 0:
            keeper.join()
            services.append(NestedClockService(router, log, keeper))
    elif router.rank > 0:
        keeper = Timekeeper(*arguments)
    else:
        keeper = LeadingTimekeeper(*arguments)
        router.on_request = keeper.put_off
        services.append(ClockService(router, log, keeper))
        try:
            keeper.socket.listen(reactor, f"{attributes.get('rundir')}/clock")
        except OSError as error:
            log.write(LOG_ERR, f"sleep and nested instances will use real time: {error}", "clock")
    return keeper, [ClockFollowService(router, log, keeper), *services]


def _process_ids(request: Request, name: str) -> list[int]:
    pids = request.field(name, list, [])
    if not all(isinstance(pid, int) for pid in pids):
        raise ProtocolError("expected lists of process ids", request.topic)
    return pids


class ClockService(Service):
    """The service of rank 0. Times are in seconds since the epoch."""

    name = "clock"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, keeper: LeadingTimekeeper) -> None:
        super().__init__(router, log)
        self._keeper = keeper
        self._timers: dict[Request, Timer] = {}
        self._mode_before = ""

    @method("now", roles=ALL)
    def now(self, request: Request) -> Answer:
        """→ ``{now, mode, running, busy}``."""
        return self._keeper.describe()

    @method("holds", roles=ALL)
    def holds(self, request: Request) -> Later:
        """``{programs?, thread?}`` → ``{holds, text, next, ...}``: the table of holds. This never moves time."""
        self._keeper.inspections.add(request, _process_ids(request, "programs") if request.message.payload else [])
        return LATER

    @method("advance", waits=True)
    def advance(self, request: Request) -> Later:
        """``{seconds}`` or ``{to}`` → ``{now, next, ...}``: move the clock forward.

        The response is sent when everything that is due up to the new time has happened.
        """
        clock = self._keeper.clock
        if "to" in request.json():
            goal = self._moment(request.field("to", float))
        else:
            seconds = request.field("seconds", float)
            if not 0 <= seconds <= LAST_DATE:
                raise FluxError(errno.EINVAL, f"cannot advance the clock by {seconds} seconds")
            # Use a relative goal, so that the requests of two clients add up: the clock moves by the sum of both.
            return self._add(request, None, by=round(seconds * MICROSECONDS))
        if goal < clock.state[0]:
            raise FluxError(
                errno.EINVAL, f"cannot move the clock back: it is already {format_timestamp(clock.time())}"
            )
        return self._add(request, goal)

    @method("next", waits=True)
    def next(self, request: Request) -> Later:
        """→ ``{now, next}`` when everything that is due now has happened. ``next`` is when the next timer is due."""
        return self._add(request, None)

    @method("look", waits=True)
    def look(self, request: Request) -> Later:
        """``{to?, wake?, programs?, members?, passive?, driver?, holds?, ...}`` → ``{now, next, holds, inferred}``.

        Move the clock, then look at the processes of the instance and the client's ``programs``.
        The clock does not move if ``to`` is past, and stops early if a client holds it on the way. ``first`` says
        that ``to`` is a deadline of the client itself. ``members`` and ``passive`` processes hold nothing while they
        are blocked. ``inferred`` are the processes that do not wait on the instance.

        The client of ``clock.drive`` passes its process id as ``driver``, and the ``holds`` that only it can see. It
        also decides when the processes that are due take their turns: while there are any, ``next`` is ``now``, and
        a request with ``wake`` begins the next turn.
        If it has just seen the process ``blocked`` with the CPU seconds ``cpu``, that saves a second look.
        With ``quiet``, only the clock moves, and the answer does not describe the processes.
        The answer's ``delaying`` says that a race is holding something back. A look ends these delays, unless
        it has ``keep_delays``. With ``step``, the client goes on moving time until it sends ``clock.rest``.
        ``hurry`` says that the client waits for nothing but nested instances, which then end their delays.
        ``event`` and the answer's ``polling`` exchange the time of the last event for ``polling.py``.
        """
        if (event := request.field("event", float, None)) is not None:
            self._keeper.polling.note_event_of_client(self._nearest_moment(event))
        to = request.field("to", float, None)
        programs, passive = _process_ids(request, "programs"), _process_ids(request, "passive")
        goal = None if to is None else self._nearest_moment(to)
        is_first, driver = request.field("first", bool, False), request.field("driver", int, 0)
        blocked = (pid, request.field("cpu", float)) if (pid := request.field("blocked", int, 0)) else None
        try:
            holds = [Hold(*each) for each in request.field("holds", list, [])]
        except TypeError:
            raise ProtocolError("expected a list of holds", request.topic) from None
        members = _process_ids(request, "members")
        is_quiet, wakes = request.field("quiet", bool, False), request.field("wake", bool, False)
        keeps_delays = request.field("keep_delays", bool, False)
        is_step = request.field("step", bool, False)
        look = Look(
            programs, passive, members, driver, holds, is_first, blocked, is_quiet, wakes, keeps_delays, is_step
        )
        if request.field("hurry", bool, False):
            self._keeper.hurry_nested()
        return self._add(request, goal, look=look)

    @method("rest")
    def rest(self, request: Request) -> Answer:
        """The client has taken its last step: see ``overdue.py``."""
        self._keeper.overdue.note_last_step()
        return {}

    @method("drive", waits=True)
    def drive(self, request: Request) -> Later:
        """→ ``{now, ...}``: the client moves time, even in the mode ``auto``, until it cancels or disconnects."""
        self._keeper.drive(request)
        request.respond(self._keeper.describe())
        return self.hold(request)

    @method("stretch", waits=True)
    def stretch(self, request: Request) -> Later:
        """``{seconds}`` → empty. Stretch sleeps of up to that length, until the client cancels or disconnects."""
        seconds = request.field("seconds", float)
        if not 0 <= seconds <= LAST_DATE:
            raise FluxError(errno.EINVAL, f"cannot stretch sleeps of {seconds} seconds")
        self._keeper.polling.begin_stretching(request, round(seconds * MICROSECONDS))
        request.respond()
        return self.hold(request)

    @method("dismiss")
    def dismiss(self, request: Request) -> Answer:
        """→ ``{has_jobs}``: a ``follow(processes=True)`` block is about to end. See ``outliving.py``."""
        return {"has_jobs": self._keeper.outliving.note_end_of_block()}

    @method("off-clock")
    def off_clock(self, request: Request) -> Answer:
        """``{pids}``: these processes have returned to real time at the end of the block."""
        for pid in _process_ids(request, "pids"):
            self._keeper.outliving.note_off_clock(pid)
        return None

    @method("at")
    def at(self, request: Request) -> Later:
        """``{time, topic, payload}`` → the response to the request ``topic``, which the broker sends at ``time``.

        Everything else that is due at ``time`` happens first. A client can send all requests of a long simulation at
        its start, instead of moving the clock for each request.
        """
        clock, time = self._keeper.clock, request.field("time", float)
        self._moment(time)
        message = request.message.copy()
        message.topic, message.payload = request.field("topic", str), encode_json(request.field("payload", dict))

        def due() -> None:
            del self._timers[request]
            self.release(request)
            self._keeper.call_at_rest(partial(self.router.request, message))

        self._timers[request] = clock.call_later(max(time - clock.time(), 0.0), due)
        return self.hold(request)

    @method("hold", waits=True)
    def hold_time(self, request: Request) -> Later:
        """``{time?, after?, job_events?, passive?, until_submission?}`` → ``{now, job_events, ...}``: stop time.

        Time stands still until the client cancels this request.

        The mode ``auto`` does not jump to a ``passive`` time for its own sake: a fault that is planned for minute 30
        must not pass while the tool under test is still starting. A fault that rejects submissions would never see
        a job, so with ``until_submission`` the first attempt is enough.

        With ``time``, the clock stops at that time, when everything that is due then has happened. With ``after``, it
        stops after the first event that is later than ``after``. An event is a timer that is due, or a request that
        may change the instance. It also stops after any job event beyond the count ``job_events``, even one at the
        time ``after``. A client can thus look at the instance, and change it, between events.
        """
        clock = self._keeper.clock
        time, after = request.field("time", float, None), request.field("after", float, None)
        if time is not None:
            self._moment(time)

            def due() -> None:
                self._timers.pop(request, None)
                self._keeper.auto.planned.pop(request, None)
                self._keeper.call_at_rest(lambda: self._stop_time(request))

            self._timers[request] = clock.call_later(max(time - clock.time(), 0.0), due)
            self._timers[request].userid = USERID_UNKNOWN
            if request.field("passive", bool, False):
                self._keeper.auto.planned[request] = request.field("until_submission", bool, False)
        if after is not None:
            self._keeper.stops.guard(request, self._moment(max(after, 0.0)), request.field("job_events", int, 0))
        return self.hold(request)

    def _stop_time(self, request: Request) -> None:
        if request in self.held:
            self._keeper.stops.stop_time(request)

    @method("mode")
    def mode(self, request: Request) -> Answer:
        """``{mode}``: change the mode to "manual" or "auto"."""
        self._keeper.set_mode(request.field("mode", str))
        return None

    @method("borrow", waits=True)
    def borrow(self, request: Request) -> Later:
        """``{mode}`` → empty. The previous mode is restored when the client cancels this request or disconnects."""
        if next(self.held_for(request.topic), None) is not None:
            raise FluxError(errno.EBUSY, "another client is using the clock for a replay; wait for it to finish")
        before = self._keeper.mode
        self._keeper.set_mode(request.field("mode", str))
        self._mode_before = before
        request.respond()
        return self.hold(request)

    @method("cancel")
    def cancel(self, request: Request) -> Later:
        """``{matchtag}``: end the request with this tag."""
        return super().cancel(request)

    def _moment(self, seconds: float) -> int:
        if not 0 <= seconds <= LAST_DATE:
            raise FluxError(errno.EINVAL, f"{seconds} is out of range for this clock")
        return round(seconds * MICROSECONDS) - self._keeper.clock.start

    def _nearest_moment(self, seconds: float) -> int:
        return round(min(max(seconds, 0.0), _LAST_TIMER) * MICROSECONDS) - self._keeper.clock.start

    def _add(self, request: Request, goal: int | None, *, by: int | None = None, look: Look | None = None) -> Later:
        self._keeper.add(Advance(request, self.release, goal, by=by, look=look))
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """Undo the request of a client that has disconnected or cancelled it."""
        timer = self._timers.pop(request, None)
        if timer is not None:
            timer.cancel()
            self._keeper.auto.planned.pop(request, None)
        if request.topic in ("clock.hold", "clock.drive"):
            self._keeper.let_go(request)
        elif request.topic == "clock.stretch":
            self._keeper.polling.end_stretching(request)
        elif request.topic == "clock.borrow":
            self._keeper.set_mode(self._mode_before)
        else:
            self._keeper.drop(request)


class NestedClockService(Service):
    """The service of rank 0 of a nested instance, which can only read the clock."""

    name = "clock"
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, keeper: Timekeeper) -> None:
        super().__init__(router, log)
        self._clock = keeper.clock

    def receive(self, message: Message) -> None:
        """See Service."""
        if message.topic in ("clock.now", "clock.disconnect"):
            super().receive(message)
        else:
            self.router.refuse(message, errno.EPERM, "only the outermost instance can move the clock")

    @method("now", roles=ALL)
    def now(self, request: Request) -> Answer:
        """→ ``{now, mode, running}``."""
        return {"now": self._clock.time(), "mode": SHARED, "running": self._clock.is_running}


class ClockFollowService(Service):
    """The service on every rank with which neighbouring brokers synchronize their clocks: see timekeeper.py."""

    name = FOLLOW
    is_module = False

    def __init__(self, router: Router, log: BrokerLog, keeper: Timekeeper) -> None:
        super().__init__(router, log)
        self._keeper = keeper

    @method("set")
    def set(self, request: Request) -> Answer:
        """``{start, moment, base, mode}``: copy the state of the parent's clock."""
        self._keeper.set(request)
        return None

    @method("settle")
    def settle(self, request: Request) -> Later:
        """``{start, moment, base, mode}`` → a ``Report``, as soon as this subtree is idle."""
        self._keeper.take_state(request)
        self._keeper.survey(lambda report: request.respond(report._asdict()))
        return LATER

    @method("changed")
    def changed(self, request: Request) -> Answer:
        """Sent by a child broker when its last response to ``settle`` is outdated."""
        self._keeper.note_change()
        return None
