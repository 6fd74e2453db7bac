"""`clock`: control the time of an instance with a virtual clock. flux-core has no such service."""

from __future__ import annotations

import errno
from functools import partial

from pytest_flux.embedded.broker.clock.timekeeper import FOLLOW, LAST_DATE, Advance, LeadingTimekeeper, Timekeeper
from pytest_flux.embedded.broker.core.service import ALL, LATER, Answer, Later, Request, Service, method
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import encode_json
from pytest_flux.protocol.stdlog import format_timestamp
from pytest_flux.reactor.virtual_clock import MICROSECONDS

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.reactor.clock import Timer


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
        """→ ``{now, mode, running, busy, waiting, unsettled}``; ``waiting`` are ranks that are not idle yet."""
        return self._keeper.describe()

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
                raise FluxError(errno.EINVAL, f"cannot advance by {seconds} seconds")
            # Use a relative goal, so that the requests of two clients add up: the clock moves by the sum of both.
            return self._add(request, None, by=round(seconds * MICROSECONDS))
        if goal < clock.state[0]:
            raise FluxError(errno.EINVAL, f"time does not go back: it is {format_timestamp(clock.time())} already")
        return self._add(request, goal)

    @method("step", waits=True)
    def step(self, request: Request) -> Later:
        """``{limit?}`` → ``{now, next, stepped}``: advance to the next time at which something is due."""
        limit = request.field("limit", float, None)
        return self._add(request, None if limit is None else self._moment(limit), is_step=True)

    @method("next", waits=True)
    def next(self, request: Request) -> Later:
        """→ ``{now, next}`` when everything that is due now has happened. ``next`` is when the next timer is due."""
        return self._add(request, None)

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
        """``{time?, after?}`` → ``{now, ...}``: stop time, until the client cancels this request or disconnects.

        With ``time``, the clock stops at that time, when everything that is due then has happened. With ``after``, it
        stops after the first event that is later than ``after``. An event is a timer that is due, or a request that
        may change the instance. A client can thus look at the instance, and change it, between events.
        """
        clock, time, after = (
            self._keeper.clock,
            request.field("time", float, None),
            request.field("after", float, None),
        )
        if time is not None:
            self._moment(time)

            def due() -> None:
                self._timers.pop(request, None)
                self._keeper.call_at_rest(lambda: self._stop_time(request))

            self._timers[request] = clock.call_later(max(time - clock.time(), 0.0), due)
        if after is not None:
            self._keeper.guard(request, self._moment(max(after, 0.0)))
        return self.hold(request)

    def _stop_time(self, request: Request) -> None:
        if request in self.held:
            self._keeper.stop_time(request)

    @method("mode")
    def mode(self, request: Request) -> Answer:
        """``{mode}``: change the mode to "manual" or "auto"."""
        self._keeper.set_mode(request.field("mode", str))
        return None

    @method("borrow", waits=True)
    def borrow(self, request: Request) -> Later:
        """``{mode}`` → empty. The previous mode is restored when the client cancels this request or disconnects."""
        if next(self.held_for(request.topic), None) is not None:
            raise FluxError(errno.EBUSY, "another client has the clock, for a replay: wait until that has ended")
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
            raise FluxError(errno.EINVAL, f"{seconds} is not a time that this clock can reach")
        return round(seconds * MICROSECONDS) - self._keeper.clock.start

    def _add(self, request: Request, goal: int | None, *, by: int | None = None, is_step: bool = False) -> Later:
        self._keeper.add(Advance(request, goal, self.release, by=by, is_step=is_step))
        return self.hold(request)

    def abandoned(self, request: Request) -> None:
        """Undo the request of a client that has disconnected or cancelled it."""
        timer = self._timers.pop(request, None)
        if timer is not None:
            timer.cancel()
        if request.topic == "clock.hold":
            self._keeper.let_go(request)
        elif request.topic == "clock.borrow":
            self._keeper.set_mode(self._mode_before)
        else:
            self._keeper.drop(request)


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
        """``{start, moment, base, mode}`` → ``{due, busy, moved}``, as soon as this subtree is idle."""
        self._keeper.take_state(request)
        self._keeper.survey(lambda report: request.respond(report._asdict()))
        return LATER

    @method("changed")
    def changed(self, request: Request) -> Answer:
        """Sent by a child broker when its last response to ``settle`` is outdated."""
        self._keeper.note_change()
        return None
