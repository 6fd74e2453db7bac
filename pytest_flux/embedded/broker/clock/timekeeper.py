"""How brokers agree on a time that stops and jumps (``flux-start --clock``).

When ``advance`` returns, everything that became due on any rank must have happened, in order and with all its
consequences, including messages between brokers. This module has the part that every broker runs. ``leader.py``
decides when time moves, and ``nested.py`` connects a nested instance to the outermost one.

**Distributing the time.** Only rank 0 moves the clock. It sends the state of its clock down the tree, and each broker
passes the state on before it acts at the new time. Links keep messages in order, so no broker receives a message
sent at 10:00 while its own clock shows 9:00. Shared memory would be faster, but any rank could damage the file.

**Surveys.** A broker is idle if its reactor has nothing to do. All brokers can be idle while a message is in transit,
so rank 0 sends a *survey* down the tree: each broker waits until its subtree is idle, then reports whether a message
has crossed one of its links since its last report. A survey in which no broker has seen a message proves that none
is in transit, because a message arrives before any survey or report sent after it on the same link. (Mattern's
algorithm counts messages instead, because it does not assume ordered links.) A report also contains the next timer
in the subtree, and its processes. If a client then starts a process or sets an earlier timer, its broker tells the
parent that the report is outdated.

**Failures.** When a rank dies, its parent drops it from the survey. A rank that joins gets the time with its first
message. A suspended rank (SIGSTOP) stops time, and ``advance`` times out. When a broker leaves the state "run", its
clock starts to run in real time, so that a shutdown never waits for a client.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.clock.start import set_start
from pytest_flux.embedded.broker.overlay.peers import HEARTBEAT, Child
from pytest_flux.environment import clock_socket
from pytest_flux.protocol.message import CONTROL, Message

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.reactor.reactor import Reactor
    from pytest_flux.reactor.virtual_clock import VirtualClock

FOLLOW = "clock-follow"
"""The service through which brokers exchange the state of their clocks."""


class Report(NamedTuple):
    """The result of a survey of a subtree."""

    due: int | None = None
    """When the next timer is due, in microseconds since the start of the clock."""
    busy: bool = False
    """Whether processes of jobs or of ``flux exec`` exist."""
    moved: bool = False
    """Whether a message has crossed a link since the previous report."""
    unsettled: bool = False
    """Whether a nested instance is starting or stopping, or is starting or killing a job."""
    # These are the arguments of ProcessWatch.look.
    roots: Sequence[int] = ()
    clients: Sequence[int] = ()
    ignored: Sequence[int] = ()
    job_events: int = 0
    """The number of job events in a nested instance. Only its rank 0 sets this, for the outermost instance."""
    initial_program: int = 0
    """The process id of a nested instance's initial program. Only its rank 0 sets this."""


class Workload(NamedTuple):
    """Functions that describe the work of this broker for which time may have to wait."""

    busy: Callable[[], bool]
    """Whether processes of jobs or of ``flux exec`` exist."""
    unsettled: Callable[[], bool]
    """Whether jobs are being started or killed."""
    helpers: Callable[[], set[object]]
    """The running commands of cron and housekeeping."""
    roots: Callable[[], list[int]]
    """The process ids of job shells, and of the processes of ``flux exec``."""
    spares: Callable[[], list[int]]
    """The process ids of shells that are kept for future jobs."""
    clients: Callable[[], list[int]]
    """The process ids of clients with unanswered requests."""
    job_events: Callable[[], int]
    """The number of job events so far."""
    has_jobs: Callable[[], bool]
    """Whether any job is pending or running."""
    live_jobs: Callable[[], list[int]]
    """The ids of the jobs that have yet to reach the state CLEANUP."""
    newest_job: Callable[[], int]
    """The id of the job that was submitted last, or 0."""
    has_slow_kill: Callable[[], bool]
    """Whether a job that is being killed is slow to exit."""
    killed_jobs: Callable[[], list[int]]
    """The ids of the jobs that are being killed."""
    initial_program: Callable[[], int]
    """The process id of the initial program, or 0."""
    waits_for_site: Callable[[], bool]
    """Whether a job of the test is waiting for resources, a prolog or an epilog."""
    is_leaving: Callable[[], bool]
    """Whether this broker stays in the state "run" only until the steps have reacted to a signal."""


class Timekeeper:
    """Copies the parent's clock, and answers the parent's surveys for this broker and its subtree."""

    def __init__(
        self,
        clock: VirtualClock,
        reactor: Reactor,
        router: Router,
        overlay: Overlay,
        attributes: Attributes,
        workload: Workload,
    ) -> None:
        self.clock = clock
        self._reactor = reactor
        self._router = router
        self._overlay = overlay
        self._attributes = attributes
        self._workload = workload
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

    def close(self) -> None:
        """Close the sockets of this timekeeper, if it has any."""

    def _count(self, _direction: str, _rank: int, message: Message) -> None:
        is_ours = (message.topic or "").startswith(FOLLOW)
        if not is_ours and not (message.type == CONTROL and message.aux1 == HEARTBEAT):
            self._moves += 1

    def _child_changed(self, child: Child) -> None:
        if child.is_online:
            # Send the state later, because the first message to the child must be the answer to its hello.
            self._reactor.call_soon(partial(self._send_state, child.rank))

    def _children(self) -> list[int]:
        """The timekeepers that get their time from this one."""
        return list(self._overlay.online)

    def _is_unsettled(self) -> bool:
        """Whether a job is being started or killed, or a race is holding back a step."""
        return self._workload.unsettled() or races.holds_steps()

    # -- the time

    def _state(self) -> dict[str, Any]:
        moment, base = self.clock.state
        return {
            "start": self.clock.start,
            "moment": moment,
            "base": base,
            "mode": self._attributes.get("clock.mode"),
            "socket": os.environ.get(clock_socket.VARIABLE, ""),
        }

    def _send_state(self, child: int, answered: Callable[[Report], None] | None = None) -> None:
        """Send the state of the clock to a child. With ``answered``, also survey the child's subtree."""
        if answered is None:
            self._router.rpc(f"{FOLLOW}.set", self._state(), nodeid=child)
            return

        def receive(message: Message) -> None:
            # The loss of a child causes further work, so it counts as a message.
            answered(Report(moved=True) if message.errnum else Report(**message.json()))

        self._router.rpc(f"{FOLLOW}.settle", self._state(), receive, nodeid=child)

    def _send_state_to_all(self) -> None:
        for child in self._children():
            self._send_state(child)

    def take_state(self, request: Request) -> None:
        """Copy the state of the parent's clock from a request. Raises ProtocolError."""
        base = request.json().get("base")
        set_start(self.clock, self._attributes, request.field("start", int))
        self.clock.follow(request.field("moment", int), base if isinstance(base, int) else None)
        self._attributes.set("clock.mode", request.field("mode", str))
        path = request.field("socket", str, "")
        if path and path != os.environ.get(clock_socket.VARIABLE):
            os.environ[clock_socket.VARIABLE] = path
        self._reactor.stir()

    def set(self, request: Request) -> None:
        """Copy the state of the parent's clock, and pass it on to the children. Raises ProtocolError."""
        self.take_state(request)
        self._send_state_to_all()

    def read_time(self) -> None:
        """Take a new time that has arrived from an enclosing instance, without waiting for the reactor."""

    def state_changed(self, state: str) -> None:
        """Called when the broker has entered ``state``. Leaving the state "run" lets the clock run in real time."""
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
        children = self._children()
        self._asked = set(children)
        for child in children:
            self._send_state(child, partial(self._answered, self._survey, child))
        self._reactor.stir()

    def _answered(self, survey: int, child: int, report: Report) -> None:
        if survey == self._survey:
            self._asked.discard(child)
            self._answers.append(report)

    def _idle(self) -> None:
        if self._surveyed is None:
            self._at_rest()
        elif not self._asked:
            surveyed, self._surveyed = self._surveyed, None
            self._last = merge([self._own_report(), *self._answers])
            self._moves_reported = self._moves
            surveyed(self._last)

    def _own_report(self) -> Report:
        work = self._workload
        return Report(
            due=self.clock.due(),
            busy=work.busy(),
            moved=self._moves != self._moves_reported,
            roots=work.roots(),
            clients=work.clients(),
            ignored=work.spares(),
        )

    def _at_rest(self) -> None:
        """Called when this broker becomes idle outside a survey."""
        due, busy = self.clock.due(), self._workload.busy()
        known = self._last.due
        if busy != self._last.busy or (due is not None and (known is None or due < known)):
            self._last = self._last._replace(due=earliest(due, known), busy=busy)
            self.note_change()

    def note_change(self) -> None:
        """Tell the parent that the last report of this subtree is outdated."""
        self._router.rpc(f"{FOLLOW}.changed", {}, upstream=True)


def merge(reports: Sequence[Report]) -> Report:
    """Combine the reports of several brokers."""
    if len(reports) == 1:
        return reports[0]
    due, busy, moved, unsettled, *pids, _, _ = zip(*reports, strict=True)
    roots, clients, ignored = ([pid for each in lists for pid in each] for lists in pids)
    return Report(earliest(*due), any(busy), any(moved), any(unsettled), roots, clients, ignored)


def earliest(*moments: int | None) -> int | None:
    """The earliest of the ``moments`` that are not None; None if there is none."""
    return min((moment for moment in moments if moment is not None), default=None)
