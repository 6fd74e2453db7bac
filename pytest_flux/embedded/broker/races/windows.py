"""Decide how long a race window stays open.

A window is the time between something that a client can see (a job's ``start`` event) and a step that racy code
assumes has also happened (its tasks are running). A fixed delay would be too short for racy code on a loaded machine,
and too long for correct code. So the clients decide. ``requester_windows`` has the default rules. In pedantic mode, a
window closes:

* at the second request that looks at it. The first is the racy one. A second means that the client is polling.
* when a request is waiting, and the waiting processes have been asleep for a moment. A client that watches an
  eventlog does not say which event it wants, but if it goes back to sleep, it has not had that event yet.
* when the latest client has paused (see ``clients``), if flux-core's own window is brief.
* before a request that it would help (see ``catch_up``).
* at its time limit, because a client may be waiting for something that we cannot see, such as a file. On an
  overloaded machine the racy command starts more slowly, so the limit grows with the load, as flux-core's windows do.
* when a client moves a virtual clock. Merely looking at the clock or its holds does not count.
* in a nested instance, when the clock is being moved and waits for nothing but nested instances. A mere movement is
  not enough there: a job may be racing while the test is in ``wait_all()``.

Under ``follow()``, a client that is asleep may only be waiting for the clock's driver to wake it. So the driver
closes the windows when nothing is working (``clock/driving/mover.py``), and we do not judge by sleeping processes.

The times are real, whatever the instance's clock: they are about the clients' processes.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.races.steps import EVENTLOG, GROUPS, KVS, OUTPUT, RELEASE, SCHEDULE, START
from pytest_flux.system.process_table import is_runnable

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.races.clients import LatestClient
    from pytest_flux.reactor.reactor import Reactor

LIMIT = 1.0
"""Seconds after which a window closes by itself. This is enough to start a `flux` command."""

_BRIEF = frozenset((SCHEDULE, START, RELEASE, EVENTLOG, KVS, GROUPS))
"""The windows that last at most a tenth of a second in flux-core."""
BRIEF_LIMIT = 0.3
_MAX_SLOWDOWN = 5.0

_TICK = 0.005
QUIET_TICKS = 4
"""The event that opens a window may take two ticks to reach a client. At the third, the client may be asleep only
because it has sent its racy request, which we read before the fourth."""

_HURRIES = 3
"""The first request to hurry may rest on a look from before the window, and one look can miss a waking client."""


def slowdown() -> float:
    """How many times longer than on an idle machine a program takes to start, judging by the load average."""
    try:
        return min(max(os.getloadavg()[0] / (os.cpu_count() or 1), 1.0), _MAX_SLOWDOWN)
    except OSError:
        return 1.0


class Window:
    """An open race. ``steps`` are called in order when it closes.

    ``witnesses`` are the process ids of the clients that were active when it opened. It ``was_awaited`` if any
    of them was waiting then, rather than polling.
    """

    __slots__ = ("deadline", "hurries", "looks", "opened", "quiet", "steps", "was_awaited", "witnesses")

    def __init__(self, opened: float, deadline: float, client: int, waiters: set[int]) -> None:
        self.opened = opened
        self.witnesses = {client, *waiters}
        self.was_awaited = bool(waiters)
        self.deadline = deadline
        self.hurries = 0
        self.looks = 0
        self.quiet = 0
        self.steps: list[Callable[[], None]] = []


class Windows:
    """The open windows, by kind and job id (0 if the window is not about one job)."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._open: dict[tuple[str, int], Window] = {}
        self._is_ticking = False

    def get(self, kind: str, job_id: int = 0) -> Window | None:
        """Return a window if it is open."""
        return self._open.get((kind, job_id))

    def __bool__(self) -> bool:
        return bool(self._open)

    @property
    def holds_steps(self) -> bool:
        """Whether any step is being held back."""
        return any(window.steps for window in self._open.values())

    def close(self, kind: str, job_id: int = 0) -> None:
        """Close a window if it is open, and take its steps."""
        window = self._open.pop((kind, job_id), None)
        if window is not None:
            for step in window.steps:
                self._reactor.call(step)

    def close_all(self) -> None:
        """Close every window."""
        for key in list(self._open):
            self.close(*key)

    def about(self, job_id: int) -> list[tuple[tuple[str, int], Window]]:
        """Return the keys and windows that concern one job, or all jobs if ``job_id`` is 0."""
        return [(key, window) for key, window in self._open.items() if key[1] in (job_id, 0) or not job_id]

    def look(self, kinds: tuple[str, ...], job_id: int = 0) -> None:
        """Count a request about one job, or about all if ``job_id`` is 0. Close the windows that are being polled."""
        for (kind, own_id), window in self.about(job_id):
            if kind in kinds:
                window.looks += 1
                if window.looks > 1:
                    self.close(kind, own_id)

    def hurry(self) -> None:
        """Count a look of the enclosing clock that has found only nested instances holding time."""
        for key, window in list(self._open.items()):
            window.hurries += 1
            if window.hurries >= _HURRIES:
                self.close(*key)

    def note_activity(self, pid: int) -> None:
        """Record that a client has just sent a request or is getting a response, so it has not paused."""
        for window in self._open.values():
            if pid in window.witnesses:
                window.quiet = 0


class PedanticWindows(Windows):
    """The windows of pedantic mode.

    ``waiters`` returns the process ids of the clients that are waiting, with 0 for those on other ranks.
    ``is_driven`` returns whether the driver of a virtual clock tells us when the clients are idle.
    """

    def __init__(
        self, reactor: Reactor, waiters: Callable[[], set[int]], is_driven: Callable[[], bool], client: LatestClient
    ) -> None:
        super().__init__(reactor)
        self._is_driven = is_driven
        self._client = client
        self._waiters = waiters

    def open(self, kind: str, job_id: int = 0, limit: float = LIMIT) -> Window:
        """Open a window unless it is already open, and return it."""
        window = self._open.get((kind, job_id))
        if window is None:
            now = self._reactor.monotonic()
            # flux-core batches output by a timer, which the load does not affect.
            deadline = now + (BRIEF_LIMIT if kind in _BRIEF else limit) * (1 if kind == OUTPUT else slowdown())
            window = self._open[kind, job_id] = Window(now, deadline, self._client.pid, self._waiters())
            self._plan_tick()
        return window

    def note_activity(self, pid: int) -> None:
        """See Windows."""
        self._client.note_request(pid)
        super().note_activity(pid)

    def _plan_tick(self) -> None:
        if self._open and not self._is_ticking:
            self._is_ticking = True
            self._reactor.call_later(_TICK, self._tick)

    def _tick(self) -> None:
        self._is_ticking = False
        waiters = self._waiters()
        is_driven = self._is_driven()
        are_asleep = not is_driven and not any(map(is_runnable, waiters - {0}))
        has_paused = not is_driven and self._client.has_paused()
        now = self._reactor.monotonic()
        for key, window in list(self._open.items()):
            is_quiet = are_asleep and (bool(waiters) or (has_paused and key[0] in _BRIEF))
            window.quiet = window.quiet + 1 if is_quiet else 0
            if window.quiet >= QUIET_TICKS or now >= window.deadline:
                self.close(*key)
        self._plan_tick()
