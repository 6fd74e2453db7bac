"""The races of flux-core that rank 0 makes its clients lose, and what both modes have in common.

Most are real delays of a step, so that everything a client can observe stays consistent:

SCHEDULE
    The response to a submission comes before the scheduler has seen the job. There is no R, and `kill` fails.
START
    The ``start`` event comes before the job shells exist. Signals are lost, and ``guest.output`` is missing.
OUTPUT
    The shell commits output in batches, every 0.5 s.
RELEASE
    The ``finish`` event comes while the job is still in CLEANUP, and holds its resources.
SERVICES
    A nested instance publishes its URI before rc1 has loaded its services.
GROUPS
    A broker answers `groups.join` and `groups.leave` before rank 0 has heard of them.
LOSS
    Rank 0 notices that a child has died only when it next sends it a message.

The others are outdated answers:

EVENTLOG
    The job manager responds to `submit`, `wait`, `raise`, `urgency`, `memo` and `update` before it has committed
    the events. Unless the job has an epilog, that commit also contains ``finish``.
KVS
    See ``stale``.

A race only belongs here if flux-core really has it. For example, job-list hears of an event before any client does,
so it is never behind the eventlog: it shows CLEANUP after ``finish`` because the job is in CLEANUP.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races.catch_up import CatchUp
from pytest_flux.embedded.broker.races.reports import report_lost
from pytest_flux.embedded.broker.races.requests import job_of, payload_of, races_of
from pytest_flux.embedded.broker.races.steps import EVENTLOG, RELEASE, SCHEDULE

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.races.windows import Window, Windows
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_SHARE_OF_TIME_LIMIT = 0.1
"""A longer delay would make short jobs time out that finish in time on flux-core."""


class Races(ABC):
    """Holds back steps and answers while their windows are open. A subclass opens the windows."""

    def __init__(self, reactor: Reactor, router: Router, windows: Windows) -> None:
        self._reactor = reactor
        self._router = router
        self._windows = windows
        self._catch_up = CatchUp(reactor, router.request)
        self._is_running = False
        self._latest = 0
        # The window during which an eventlog is outdated, its job, and the first event that is missing.
        self._lag: tuple[Window | None, int, str] = None, 0, ""
        # The latest job whose `finish` event may share a commit with `clean`, because no client has read it.
        self._unread_finish = 0

    @property
    def holds_steps(self) -> bool:
        """Whether a step is overdue, so that a virtual clock must not jump."""
        return self._windows.holds_steps or self._catch_up.is_active

    @property
    def is_delaying(self) -> bool:
        """Whether a step or an answer is being held back."""
        return bool(self._windows) or self._catch_up.is_active

    def holds_step(self, step: str, job_id: int) -> bool:
        """Whether this step of a job is being held back."""
        return self._windows.get(step, job_id) is not None

    def state_changed(self, state: str) -> None:
        """Follow the broker's state. Jobs only race while it is "run", so that a shutdown is never delayed."""
        self._is_running = state == "run"
        if state != "init":
            self._windows.close_all()

    def hurry(self) -> None:
        """See ``Windows.hurry``."""
        self._windows.hurry()

    # -- steps of the broker

    def delay(self, step: str, job_id: int, proceed: Callable[[], None], time_limit: float = 0.0) -> None:
        """Call ``proceed`` when the window of a step closes, or now if no client could notice the window."""
        window = self._window_for(step, job_id)
        if window is None:
            proceed()
            return
        window.steps.append(proceed)
        if time_limit:
            window.deadline = min(window.deadline, self._reactor.monotonic() + time_limit * _SHARE_OF_TIME_LIMIT)

    @abstractmethod
    def _window_for(self, step: str, job_id: int) -> Window | None:
        """Return the window that holds a step back, if any. This may open it."""

    # -- the logs of job shells

    @abstractmethod
    def store_output(self, job_id: int, text: str, store: Callable[[], None]) -> None:
        """Call ``store``, now or later, to append ``text`` to ``guest.output``."""

    @abstractmethod
    def flush_output(self, job_id: int) -> None:
        """Let every client see all of a job's output, as a shell does before it exits."""

    def output(self, request: Message, job_id: int, text: str) -> str:
        """Return the part of ``guest.output`` that flux-core would have stored by now."""
        return text

    def output_sent(self, job_id: int) -> None:  # noqa: B027 - optional
        """Record that a watcher is getting the output that has been stored."""

    @abstractmethod
    def lacks_shell_logs(self, request: Message, job_id: int) -> bool:
        """Whether a watch fails if the job's shell has not created the log yet. Otherwise it waits for the log."""

    # -- the eventlog

    @abstractmethod
    def submitted(self, job_id: int, request: Message) -> None:
        """Leave only ``submit`` in a new job's eventlog, until the scheduler runs."""

    @abstractmethod
    def hide_event(self, job_id: int, name: str, request: Message | None = None) -> None:
        """Hide an event that was just posted. ``request`` is about to be answered because of the event."""

    def finished(self, job_id: int) -> None:
        """Record that a job's tasks have ended, and that no epilog delays its remaining events."""
        self._unread_finish = job_id

    def _note_read(self, job_id: int) -> None:
        if self._unread_finish == job_id:
            self._unread_finish = 0

    def holds_watcher(self, job_id: int, resume: Callable[[], None]) -> bool:
        """Whether a job's main eventlog has a hidden event. If so, call ``resume`` when watchers may have it."""
        window = self._windows.get(EVENTLOG)
        if window is None or self._lag[:2] != (window, job_id):
            self._note_read(job_id)
            return False
        window.steps.append(resume)
        return True

    def eventlog(self, request: Message, job_id: int, text: str) -> str:
        """Return the part of a job's eventlog that flux-core would have committed by now."""
        window, lagging, name = self._lag
        if window is None or job_id != lagging or window not in map(self._windows.get, (SCHEDULE, EVENTLOG)):
            self._note_read(job_id)
            return text
        first = name
        if self._unread_finish == job_id:
            if name == "clean":
                first = "finish"
            else:
                self._note_read(job_id)
        position = text.rfind(f'"name":"{first}"')
        if position < 0:
            return text
        if window is self._windows.get(EVENTLOG):
            report_lost(EVENTLOG, request, job_id, name)
        return text[: text.rfind("\n", 0, position) + 1]

    # -- requests of clients

    @abstractmethod
    def intercept(self, message: Message) -> bool:
        """Observe a request before it is routed. Return True if it has been answered or postponed."""

    def refuse_if_early(self, message: Message) -> bool:
        """Reject a request to a service that rc1 has yet to load. Return whether it was rejected."""
        return False

    def _report_lost_races(self, message: Message) -> None:
        if not (steps := races_of(message)):
            return
        job_id = job_of(payload_of(message))
        for (step, held_id), window in self._windows.about(job_id):
            # A client that polls finds jobs in CLEANUP as a matter of course.
            is_expected = step == RELEASE and not window.was_awaited
            is_other_job = step == SCHEDULE and job_id != self._latest
            if step in steps and not (is_expected or is_other_job):
                report_lost(step, message, held_id or job_id)
