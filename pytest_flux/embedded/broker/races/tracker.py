"""The races of flux-core that rank 0 of a pedantic instance makes its clients lose.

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
    the events.
KVS
    See ``stale``.

A race only belongs here if flux-core really has it. For example, job-list hears of an event before any client does,
so it is never behind the eventlog: it shows CLEANUP after ``finish`` because the job is in CLEANUP.
"""

from __future__ import annotations

import errno

from pytest_flux.embedded.broker.races.catch_up import CatchUp, overdue_steps
from pytest_flux.embedded.broker.races.clients import LatestClient, starts_quickly
from pytest_flux.embedded.broker.races.reports import report_lost
from pytest_flux.embedded.broker.races.requests import (
    ABOUT_BROKERS,
    ABOUT_JOBS,
    AFTER_COMMIT,
    JOB_SERVICES,
    LOADED_BY_RC1,
    WAITS,
    WATCHES,
    is_wait,
    job_of,
    keeps_delays,
    moves_time,
    payload_of,
    races_of,
    sees_commit,
)
from pytest_flux.embedded.broker.races.stale import StaleKvs
from pytest_flux.embedded.broker.races.steps import (
    EVENTLOG,
    GROUPS,
    LOSS,
    OUTPUT,
    OUTPUT_BATCH,
    RELEASE,
    SCHEDULE,
    SERVICES,
    START,
)
from pytest_flux.embedded.broker.races.windows import LIMIT, Windows, slowdown

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator

    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.races.windows import Window
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor

_SHARE_OF_TIME_LIMIT = 0.1
"""A longer delay would make short jobs time out that finish in time on flux-core."""

_OF_JOBS = (SCHEDULE, START, OUTPUT, RELEASE, EVENTLOG)


class Races:
    """Opens and closes the windows of the races.

    ``held`` returns the requests that the broker's services have not finished answering. ``pid_of`` returns the
    process id of a request's sender, or 0 if it is on another rank.
    """

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        held: Callable[[], Iterable[Request]],
        pid_of: Callable[[Message], int],
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._held = held
        self._pid_of = pid_of
        self._client = LatestClient(reactor.monotonic)
        self._windows = Windows(reactor, self._waiters, self._is_driven, self._client)
        self._catch_up = CatchUp(reactor, router.request)
        self.kvs = StaleKvs(router, self._windows)
        self._is_running = False
        self._latest = 0
        self._polled_until = 0.0
        # The window during which an eventlog is outdated, its job, and the first event that is missing.
        self._lag: tuple[Window | None, int, str] = None, 0, ""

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

    def _window_for(self, step: str, job_id: int) -> Window | None:
        windows = self._windows
        if step in (SERVICES, GROUPS):
            # Each change of a group is a new race.
            windows.close(step)
            return windows.open(step)
        if step == SCHEDULE or not self._is_running:
            return windows.get(step)
        if (window := windows.get(step, job_id)) is not None:
            return window
        if step == LOSS:
            return windows.open(step)
        if step == OUTPUT:
            return windows.open(step, job_id, OUTPUT_BATCH)
        is_exposed = not self._catch_up.is_active and self._is_followed(job_id)
        return windows.open(step, job_id) if is_exposed else None

    def flush_output(self, job_id: int) -> None:
        """Write a job's held output, as a shell does before it exits."""
        self._windows.close(OUTPUT, job_id)

    def _is_followed(self, job_id: int) -> bool:
        """Whether a client is watching a job, or may be polling for it.

        Only the latest job counts as polled. Otherwise every job of a long queue would wait for the next polls.
        """
        if job_id == self._latest and self._reactor.monotonic() < self._polled_until:
            return True
        return any(job_of(payload_of(request.message)) in (0, job_id) for request in self._waiting(WATCHES))

    def _waiting(self, topics: frozenset[str]) -> Iterator[Request]:
        return (request for request in self._held() if request.topic in topics)

    def _waiters(self) -> set[int]:
        waiting = (each for each in self._held() if each.topic in WAITS or moves_time(each.message))
        return {self._pid_of(request.message) for request in waiting}

    def _is_driven(self) -> bool:
        """Whether the clock has a driver, and no other client is moving it. The driver's looks would queue up."""
        held = [each.message for each in self._held() if each.topic.startswith("clock.")]
        is_moved = any(moves_time(each) and "driver" not in payload_of(each) for each in held)
        return not is_moved and any(each.topic == "clock.drive" for each in held)

    # -- the eventlog

    def submitted(self, job_id: int) -> None:
        """Leave only ``submit`` in a new job's eventlog, until the scheduler runs."""
        self._latest = job_id
        # The client has slept while we were validating its job.
        self._windows.note_activity(self._client.pid)
        self._lag = self._windows.get(SCHEDULE), job_id, "validate"

    def hide_event(self, job_id: int, name: str) -> None:
        """Hide an event that was just posted, unless a client is about to learn that it has been committed."""
        self._windows.close(EVENTLOG)
        if self._is_running and not any(sees_commit(each.message, job_id) for each in self._waiting(AFTER_COMMIT)):
            self._lag = self._windows.open(EVENTLOG), job_id, name

    def holds_watcher(self, job_id: int, resume: Callable[[], None]) -> bool:
        """Whether a job's main eventlog has a hidden event. If so, call ``resume`` when watchers may have it."""
        window = self._windows.get(EVENTLOG)
        if window is None or self._lag[:2] != (window, job_id):
            return False
        window.steps.append(resume)
        return True

    def eventlog(self, request: Message, job_id: int, text: str) -> str:
        """Return the part of a job's eventlog that flux-core would have committed by now."""
        window, lagging, name = self._lag
        if window is None or job_id != lagging or window not in map(self._windows.get, (SCHEDULE, EVENTLOG)):
            return text
        position = text.rfind(f'"name":"{name}"')
        if position < 0:
            return text
        if window is self._windows.get(EVENTLOG):
            report_lost(EVENTLOG, request, job_id, name)
        return text[: text.rfind("\n", 0, position) + 1]

    # -- requests of clients

    def intercept(self, message: Message) -> bool:
        """Observe a request before it is routed. Return True if it has been answered or postponed."""
        if message.routes == [self._router.uuid] or keeps_delays(message):
            return False
        if self._catch_up.postpone(message, self._release_overdue_steps(message)):
            return True
        if not message.wants_response:
            return False
        topic, windows = message.topic or "", self._windows
        service = topic.partition(".")[0]
        if service == "clock" and topic != "clock.now":
            # These requests are our own, and say nothing about the client that may be racing.
            if windows and moves_time(message):
                windows.close_all()
            return False
        windows.note_activity(self._pid_of(message))
        if service in LOADED_BY_RC1:
            windows.look((SERVICES,))
            if self.refuse_if_early(message):
                report_lost(SERVICES, message)
                return True
        if service in ABOUT_BROKERS:
            windows.look((LOSS,))
        if topic == "state-machine.wait":
            windows.close(SERVICES)
        elif topic == "groups.get":
            if message.is_streaming:
                windows.close(GROUPS)
            windows.look((GROUPS,))
        elif service == "module":
            # A module expects everything that is due to have happened.
            windows.close_all()
        elif topic == "job-ingest.submit" and self._is_running:
            windows.open(SCHEDULE)
        elif service == "kvs":
            payload = payload_of(message)
            self.kvs.observe(message, payload)
            if str(payload.get("key")).startswith("job."):
                self._look(topic, 0)
        elif service in JOB_SERVICES or topic in WAITS:
            self._look(topic, job_of(payload_of(message)), waits=is_wait(message))
        if windows:
            self._report_lost_races(message)
        return False

    def refuse_if_early(self, message: Message) -> bool:
        """Reject a request to a service that rc1 has yet to load. Return whether it was rejected."""
        topic = message.topic or ""
        if self._windows.get(SERVICES) is None or topic.partition(".")[0] not in LOADED_BY_RC1:
            return False
        self._router.refuse(message, errno.ENOSYS, f"No service matching {topic} is registered")
        return True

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

    def _release_overdue_steps(self, message: Message) -> float:
        """Close the windows that would help a request. Return the longest time for which one has held a step."""
        topic = message.topic or ""
        if not message.wants_response or topic.partition(".")[0] not in ABOUT_JOBS or is_wait(message):
            return 0.0
        pid, longest = self._pid_of(message), 0.0
        job_id = 0 if topic == "job-ingest.submit" else job_of(payload_of(message))
        for key, window in self._windows.about(job_id):
            is_late = pid not in window.witnesses and not starts_quickly(pid)
            if key[0] in overdue_steps(topic, is_late=is_late):
                if key[0] != EVENTLOG:
                    longest = max(longest, self._reactor.monotonic() - window.opened)
                self._windows.close(*key)
        if longest:
            # The released job must not be held back at its next step on account of earlier polls.
            self._polled_until = 0.0
        return longest

    def _look(self, topic: str, job_id: int, *, waits: bool = False) -> None:
        if not waits:
            self._polled_until = self._reactor.monotonic() + LIMIT * slowdown()
            self._windows.look(_OF_JOBS, job_id)
            return
        self._windows.close(SCHEDULE)
        if topic in AFTER_COMMIT:
            self._windows.close(EVENTLOG)
