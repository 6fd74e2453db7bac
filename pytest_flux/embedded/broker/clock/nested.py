"""Nested instances (``flux batch``, ``flux alloc``) share the clock of the outermost instance.

Rank 0 of a nested instance connects to the clock socket of the outermost instance, however deeply it is nested. From
then on it is one more child in the surveys of ``timekeeper.py``. It receives ``{start, moment, base, survey}``,
answers with ``{report}`` if ``survey`` is true, and sends ``{changed}`` when its last report is outdated. The clock
of a nested instance starts when the instance does, so times are converted on the nested side.
A state with ``hurry`` says that time waits only for nested instances, which ends the delays of pedantic mode.

No survey takes place while the test is busy. So the instance sends ``{killed, slow, changing}`` as soon as these
change: the jobs that it is killing, whether one is slow to exit and, while it starts or stops, its own job.
``overdue.py`` needs these.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from pytest_flux.embedded.broker import races
from pytest_flux.embedded.broker.clock.listener import Channel
from pytest_flux.embedded.broker.clock.timekeeper import Report, Timekeeper
from pytest_flux.environment import clock_socket
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket


class NestedInstance:
    """A nested instance, as the outermost instance sees it."""

    def __init__(self, channel: Channel, on_change: Callable[[], None], on_close: Callable[[], None]) -> None:
        self.has_timer = self.must_hurry = False
        self.job_events = 0
        self.killed: list[int] = []
        self.has_slow_kill = False
        self.changing: str | None = None
        self._channel = channel
        self._on_change = on_change
        self._on_close = on_close
        self._surveys: deque[Callable[[Report], None]] = deque()
        channel.on_message, channel.on_close = self._receive, self._closed

    def send_state(self, state: dict[str, Any], answered: Callable[[Report], None] | None) -> None:
        """Send the state of the clock. With ``answered``, also survey the instance."""
        if answered is not None:
            self._surveys.append(answered)
        self._channel.send({**state, "survey": answered is not None, "hurry": self.must_hurry})
        self.must_hurry = False

    def _receive(self, message: dict[str, Any]) -> None:
        if "report" in message and self._surveys:
            report = Report(**message["report"])
            self.has_timer = report.due is not None
            self.job_events = max(self.job_events, report.job_events)
            # A survey replaces any earlier one that is still running, so one report answers them all.
            while self._surveys:
                self._surveys.popleft()(report)
        elif "killed" in message:
            self.killed, self.changing = message["killed"], message["changing"]
            self.has_slow_kill = bool(message.get("slow"))
        else:
            self.has_timer = True
            self._on_change()

    def _closed(self) -> None:
        self._on_close()
        while self._surveys:
            self._surveys.popleft()(Report(moved=True))


class NestedTimekeeper(Timekeeper):
    """The timekeeper of every broker of a nested instance. On rank 0, call :meth:`join`."""

    _channel: Channel | None = None
    _is_released = False
    _announced: tuple[list[int], bool, str | None] = ([], False, None)

    def join(self) -> None:
        """Follow the clock of the outermost instance. If that instance is gone, let time pass in real time."""
        connection = socket(AF_UNIX, SOCK_STREAM)
        try:
            connection.connect(os.environ[clock_socket.VARIABLE])
        except OSError:
            connection.close()
            self._release()
            return
        self._channel = Channel(self._reactor, connection)
        self._channel.on_message, self._channel.on_close = self._receive, self._release
        self._channel.send({"join": True})

    def close(self) -> None:
        """Leave the clock of the outermost instance."""
        if self._channel is not None:
            self._channel.on_close = lambda: None
            self._channel.close()

    def read_time(self) -> None:
        """See Timekeeper."""
        if self._channel is not None:
            self._channel.read()

    @property
    def _is_changing(self) -> bool:
        """Whether this broker is starting or stopping."""
        return not self._is_on or self._workload.is_leaving()

    def _receive(self, state: dict[str, Any]) -> None:
        offset = state["start"] - self.clock.start
        if not self._is_released:
            self.clock.follow(state["moment"] + offset, state["base"])
            self._reactor.stir()
        if state.get("hurry") and races.active is not None:
            races.active.hurry()
        if not state["survey"]:
            self._send_state_to_all()
        elif self._is_released:
            # Do not survey brokers that are shutting down: they may never answer.
            self._send_report(offset, Report(unsettled=True))
        else:
            self.survey(partial(self._send_report, offset))

    def _send_report(self, offset: int, report: Report) -> None:
        assert self._channel is not None
        due = None if report.due is None else report.due - offset
        work = self._workload
        report = report._replace(due=due, job_events=work.job_events(), initial_program=work.initial_program())
        self._channel.send({"report": report._asdict()})

    def state_changed(self, state: str) -> None:
        """See Timekeeper."""
        super().state_changed(state)
        self._announce_jobs()

    def _idle(self) -> None:
        self._announce_jobs()
        super()._idle()

    def _announce_jobs(self) -> None:
        if self._channel is None:
            return
        killed, changing = self._workload.killed_jobs(), None
        if self._is_changing:
            changing = "".join(self._attributes.enclosing_jobs()[-1:]).replace("ƒ", "f")
        is_slow = self._workload.has_slow_kill()
        if (killed, is_slow, changing) != self._announced:
            self._announced = killed, is_slow, changing
            self._channel.send({"killed": killed, "slow": is_slow, "changing": changing})

    def _release(self) -> None:
        self._is_released = True
        super()._release()

    def _own_report(self) -> Report:
        # The outermost instance sees this broker as a task of a job. The report already shows that the broker only
        # waits, and its CPU time must be ignored because the survey itself wakes it.
        report, pid = super()._own_report(), os.getpid()
        is_settled = not self._is_changing and not self._is_unsettled()
        return report._replace(
            unsettled=not is_settled, clients=[pid, *report.clients], ignored=[pid, *report.ignored]
        )

    def note_change(self) -> None:
        """See Timekeeper."""
        if self._router.rank > 0:
            super().note_change()
        elif self._channel is not None:
            self._channel.send({"changed": True})
