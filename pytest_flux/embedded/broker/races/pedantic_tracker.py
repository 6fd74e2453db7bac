"""The races of pedantic mode: every client loses all of them, also across separate commands."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races.catch_up import overdue_steps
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
    sees_commit,
)
from pytest_flux.embedded.broker.races.stale import StaleKvs
from pytest_flux.embedded.broker.races.steps import (
    EVENTLOG,
    GROUPS,
    LOSS,
    OF_JOBS,
    OUTPUT,
    OUTPUT_BATCH,
    SCHEDULE,
    SERVICES,
)
from pytest_flux.embedded.broker.races.tracker import Races
from pytest_flux.embedded.broker.races.windows import LIMIT, PedanticWindows, slowdown

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.races.windows import Window
    from pytest_flux.protocol.message import Message
    from pytest_flux.reactor.reactor import Reactor


class PedanticRaces(Races):
    """Opens and closes the windows of all races, for all clients.

    ``held`` returns the requests that the broker's services have not finished answering. ``pid_of`` returns the
    process id of a request's sender, or 0 if it is on another rank.
    """

    _windows: PedanticWindows

    def __init__(
        self,
        reactor: Reactor,
        router: Router,
        held: Callable[[], Iterable[Request]],
        pid_of: Callable[[Message], int],
    ) -> None:
        self._held = held
        self._pid_of = pid_of
        self._client = LatestClient(reactor.monotonic)
        super().__init__(reactor, router, PedanticWindows(reactor, self._waiters, self._is_driven, self._client))
        self.kvs = StaleKvs(router, self._windows)
        self._polled_until = 0.0

    # -- steps of the broker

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

    def store_output(self, job_id: int, text: str, store: Callable[[], None]) -> None:
        """See Races."""
        self.delay(OUTPUT, job_id, store)

    def lacks_shell_logs(self, request: Message, job_id: int) -> bool:
        """See Races."""
        return True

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

    def submitted(self, job_id: int, request: Message) -> None:
        """Leave only ``submit`` in a new job's eventlog, until the scheduler runs."""
        self._latest = job_id
        # The client has slept while we were validating its job.
        self._windows.note_activity(self._client.pid)
        self._lag = self._windows.get(SCHEDULE), job_id, "validate"

    def hide_event(self, job_id: int, name: str, request: Message | None = None) -> None:
        """Hide an event that was just posted, unless a client is about to learn that it has been committed."""
        self._windows.close(EVENTLOG)
        if self._is_running and not any(sees_commit(each.message, job_id) for each in self._waiting(AFTER_COMMIT)):
            self._lag = self._windows.open(EVENTLOG), job_id, name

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
            self._windows.look(OF_JOBS, job_id)
            return
        self._windows.close(SCHEDULE)
        if topic in AFTER_COMMIT:
            self._windows.close(EVENTLOG)
