"""The races that are on by default: those that one process nearly always loses on flux-core.

These are SCHEDULE, START, OUTPUT, EVENTLOG and GROUPS. Only the requester loses them: the process that has submitted
the job, or made the request. A separate `flux` command starts too slowly to lose them on flux-core, and the fixture
must always be right. So a request from either of these ends the races before it is served.

Output is stored immediately, and only left out of the requester's next lookup. Holding it back for half a second
would delay every watcher, and a virtual clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races.catch_up import overdue_steps
from pytest_flux.embedded.broker.races.reports import report_lost
from pytest_flux.embedded.broker.races.requester_windows import RequesterWindows
from pytest_flux.embedded.broker.races.requests import (
    ABOUT_JOBS,
    AFTER_COMMIT,
    JOB_SERVICES,
    WATCHES,
    is_wait,
    job_of,
    keeps_delays,
    moves_time,
    payload_of,
    sees_commit,
)
from pytest_flux.embedded.broker.races.steps import EVENTLOG, GROUPS, OF_JOBS, OUTPUT, OUTPUT_BATCH, SCHEDULE, START
from pytest_flux.embedded.broker.races.tracker import Races

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.races.windows import Window
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_MAX_JOBS = 10_000
"""How many submissions are remembered. A job that never runs does not tell us when to forget it."""

_RACING_CHANGES = ("job-manager.kill", "job-manager.raise")
_CHANGING_SERVICES = frozenset(("config", "job-ingest", "job-manager", "module", "resource", "sched"))
_REVEALING = AFTER_COMMIT - {"job-info.eventlog-watch"}


class _Submission:
    """A job of a requester. It ``is_followed`` once the requester has asked about it.

    ``unstored`` is the first entry of the output that flux-core would still be collecting, until the real time and
    the instance's time in ``stored_at``.
    """

    __slots__ = ("has_started", "is_followed", "requester", "stored_at", "unstored")

    def __init__(self, requester: int) -> None:
        self.requester = requester
        self.is_followed = self.has_started = False
        self.unstored = ""
        self.stored_at = 0.0, 0.0


class DefaultRaces(Races):
    """Opens and closes the windows of the default races.

    ``held`` returns the requests that the broker's services have not finished answering. ``requester_of`` returns the
    process id of a request's sender, or 0 for the fixture and for other ranks.
    """

    _windows: RequesterWindows

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        held: Callable[[], Iterable[Request]],
        requester_of: Callable[[Message], int],
    ) -> None:
        super().__init__(reactor, router, RequesterWindows(reactor))
        self._held = held
        self._requester_of = requester_of
        self._submissions: dict[int, _Submission] = {}

    def _submission_of(self, request: Message, job_id: int) -> _Submission | None:
        """Return the record of a job, if the sender of ``request`` has submitted it."""
        submission = self._submissions.get(job_id)
        if submission is not None and submission.requester == self._requester_of(request):
            return submission
        return None

    def _window_for(self, step: str, job_id: int) -> Window | None:
        submission = self._submissions.get(job_id)
        if step == START and submission is not None:
            submission.has_started = True
            if submission.is_followed and self._is_running and not self._catch_up.is_active:
                return self._windows.open(START, job_id, submission.requester)
        return self._windows.get(step, job_id)

    # -- the logs of job shells

    def store_output(self, job_id: int, text: str, store: Callable[[], None]) -> None:
        """See Races."""
        submission = self._submissions.get(job_id)
        if submission is not None and not self._is_collecting(submission):
            submission.unstored = text
            submission.stored_at = self._reactor.monotonic() + OUTPUT_BATCH, self._reactor.clock.time() + OUTPUT_BATCH
        store()

    def _is_collecting(self, submission: _Submission) -> bool:
        real, of_instance = submission.stored_at
        is_early = self._reactor.monotonic() < real and self._reactor.clock.time() < of_instance
        return bool(submission.unstored) and is_early

    def flush_output(self, job_id: int) -> None:
        """See Races."""
        self._submissions.pop(job_id, None)

    def output(self, request: Message, job_id: int, text: str) -> str:
        """See Races. A second lookup gets everything, because the client is polling."""
        submission = self._submission_of(request, job_id)
        if submission is not None and self._is_collecting(submission) and submission.unstored in text:
            report_lost(OUTPUT, request, job_id)
            text = text[: text.rindex(submission.unstored)]
        self.output_sent(job_id)
        return text

    def output_sent(self, job_id: int) -> None:
        """See Races."""
        if (submission := self._submissions.get(job_id)) is not None:
            submission.unstored = ""

    def lacks_shell_logs(self, request: Message, job_id: int) -> bool:
        """See Races."""
        submission = self._submission_of(request, job_id)
        return submission is not None and (not submission.has_started or self.holds_step(START, job_id))

    # -- the eventlog

    def submitted(self, job_id: int, request: Message) -> None:
        """See Races."""
        requester = self._requester_of(request)
        if not requester or not self._is_running:
            return
        if len(self._submissions) >= _MAX_JOBS:
            del self._submissions[next(iter(self._submissions))]
        self._submissions[job_id] = _Submission(requester)
        self._latest = job_id
        self._lag = self._windows.open(SCHEDULE, 0, requester), job_id, "validate"

    def hide_event(self, job_id: int, name: str, request: Message | None = None) -> None:
        """See Races. The event stays visible if a client is about to learn that it has been committed."""
        self._windows.close(EVENTLOG)
        if request is None or not self._is_running or not (requester := self._requester_of(request)):
            return
        if not any(each.topic in _REVEALING and sees_commit(each.message, job_id) for each in self._held()):
            self._lag = self._windows.open(EVENTLOG, 0, requester), job_id, name

    # -- requests of clients

    def intercept(self, message: Message) -> bool:
        """See Races."""
        if message.routes == [self._router.uuid] or keeps_delays(message):
            return False
        topic, windows = message.topic or "", self._windows
        service = topic.partition(".")[0]
        requester = self._requester_of(message)
        if self._catch_up.postpone(message, self._release_overdue_steps(message, requester)):
            return True
        if service == "clock" and windows and moves_time(message):
            windows.close_all()
        if not requester:
            return False
        windows.note_activity(requester)
        if not message.wants_response:
            return False
        if topic in ("groups.join", "groups.leave"):
            windows.close(GROUPS)
            windows.open(GROUPS, 0, requester)
        elif topic == "groups.get":
            if message.is_streaming:
                windows.close(GROUPS)
            windows.look((GROUPS,))
        elif service == "kvs":
            windows.look(OF_JOBS)
        elif service in JOB_SERVICES or topic in WATCHES:
            self._look(message)
        if windows:
            self._report_lost_races(message)
        return False

    def _release_overdue_steps(self, message: Message, requester: int) -> float:
        """Close the windows that must not affect a request. Return the longest time for which one has held a step."""
        topic = message.topic or ""
        service = topic.partition(".")[0]
        if not self._windows or not message.wants_response or service == "clock":
            return 0.0
        is_change = service in _CHANGING_SERVICES and topic not in _RACING_CHANGES and not is_wait(message)
        longest = 0.0
        for key, window in self._windows.about(0):
            if requester not in window.witnesses or is_change or key[0] in overdue_steps(topic, is_late=False):
                if window.steps and key[0] in (SCHEDULE, START):
                    longest = max(longest, self._reactor.monotonic() - window.opened)
                self._windows.close(*key)
        if service in ABOUT_JOBS and not is_wait(message):
            return longest
        return 0.0

    def _look(self, message: Message) -> None:
        job_id = job_of(payload_of(message))
        submission = self._submission_of(message, job_id or self._latest)
        waits = is_wait(message)
        if submission is not None and (not waits or message.topic in WATCHES):
            submission.is_followed = True
        if not waits:
            self._windows.look(OF_JOBS, job_id)
            return
        self._windows.close(SCHEDULE)
        if message.topic in AFTER_COMMIT:
            self._windows.close(EVENTLOG)
