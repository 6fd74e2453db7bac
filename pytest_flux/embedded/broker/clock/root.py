"""The top of the tree of timekeepers: what rank 0 knows about all brokers, including those of nested instances.

``leader.py`` decides from this knowledge when time moves.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from pytest_flux.clock.holds import FIRM, Hold
from pytest_flux.embedded.broker.clock.listener import Channel
from pytest_flux.embedded.broker.clock.nested import NestedInstance
from pytest_flux.embedded.broker.clock.timekeeper import Report, Timekeeper, Workload, earliest, merge
from pytest_flux.protocol.fluid import f58plain
from pytest_flux.reactor.virtual_clock import MICROSECONDS, VirtualClock
from pytest_flux.system.process_table import has_exited

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.overlay.overlay import Overlay
    from pytest_flux.embedded.broker.overlay.peers import Child
    from pytest_flux.reactor.reactor import Reactor


class RootTimekeeper(Timekeeper):
    """Keeps the results of the last survey, and knows whether they are outdated."""

    def __init__(
        self,
        clock: VirtualClock,
        reactor: Reactor,
        router: Router,
        overlay: Overlay,
        attributes: Attributes,
        workload: Workload,
    ) -> None:
        super().__init__(clock, reactor, router, overlay, attributes, workload)
        self._is_settled = False
        self._settled_moves = 0
        # In surveys, nested instances are children with negative numbers.
        self._nested: dict[int, NestedInstance] = {}
        self._events_of_exited = 0
        self._numbers = itertools.count(-1, -1)

    # -- nested instances

    def add_nested(self, channel: Channel) -> None:
        """Include a nested instance in the surveys, until its channel is closed."""
        number = next(self._numbers)

        def leave() -> None:
            self._events_of_exited += self._nested.pop(number).job_events
            self.note_change()

        self._nested[number] = NestedInstance(channel, self.note_change, leave)
        self._send_state(number)
        self.note_change()

    def hurry_nested(self) -> None:
        """Tell the nested instances that time is being moved, and waits only for them."""
        for each in self._nested.values():
            each.must_hurry = True

    @property
    def has_nested_timer(self) -> bool:
        """Whether a nested instance may be waiting for a time."""
        return any(each.has_timer for each in self._nested.values())

    def count_job_events(self) -> int:
        """The job events so far, in nested instances too."""
        nested = self._events_of_exited + sum(each.job_events for each in self._nested.values())
        return self._workload.job_events() + nested

    def has_slow_kill(self) -> bool:
        """Whether a job that is being killed is slow to exit."""
        return self._workload.has_slow_kill() or any(each.has_slow_kill for each in self._nested.values())

    def killed_jobs(self) -> set[str]:
        """The ids in F58 of the jobs that are being killed, in nested instances too."""
        nested = [job for each in self._nested.values() for job in each.killed]
        return set(map(f58plain, [*self._workload.killed_jobs(), *nested]))

    def changing_jobs(self) -> set[str]:
        """The ids in F58 of the jobs whose nested instances are starting or stopping; "" for one outside jobs."""
        return {each.changing for each in self._nested.values() if each.changing is not None}

    def _children(self) -> list[int]:
        # An inner instance has joined later, and must know the time before the one around it enforces a time limit.
        return [*self._overlay.online, *reversed(self._nested)]

    @property
    def _has_children(self) -> bool:
        return bool(self._overlay.online or self._nested)

    def _send_state(self, child: int, answered: Callable[[Report], None] | None = None) -> None:
        if child < 0:
            self._nested[child].send_state(self._state(), answered)
        else:
            super()._send_state(child, answered)

    # -- surveys

    def note_change(self) -> None:
        """Called when the last survey is outdated: a process has started or exited, or there is an earlier timer."""
        self._is_settled = False

    def _child_changed(self, child: Child) -> None:
        self._is_settled = False
        super()._child_changed(child)

    @property
    def _needs_survey(self) -> bool:
        return self._has_children and not (self._is_settled and self._moves == self._settled_moves)

    def _survey_all(self, then: Callable[[Report], None]) -> None:
        moves, self._is_settled = self._moves, True

        def surveyed(report: Report) -> None:
            # If a change was reported during the survey, another survey is needed.
            self._is_settled = self._is_settled and not report.moved
            self._settled_moves = moves
            then(report)

        self.survey(surveyed)

    @property
    def child_reports(self) -> Sequence[Report]:
        """The answers of the children to the last survey."""
        return self._answers if self._has_children else ()

    @property
    def is_busy(self) -> bool:
        """Whether processes exist here or, according to the last survey, in the subtree."""
        return self._workload.busy() or (self._is_settled and any(each.busy for each in self.child_reports))

    def next_timer(self) -> int | None:
        """When the first timer of any broker is due."""
        return earliest(self.clock.due(), *(each.due for each in self.child_reports))

    def full_report(self) -> Report:
        """The present state of this broker, with that of the others at the last survey."""
        report = merge([self._own_report(), *self.child_reports])
        # A short batch script can start and end between two looks. Its brokers then shut down, but looks ignore them.
        scripts = (each.initial_program for each in self.child_reports if each.initial_program)
        return report._replace(unsettled=report.unsettled or any(map(has_exited, scripts)))

    def holds_of_brokers(self) -> list[Hold]:
        """The reasons why time stands still before the arbiter is even asked."""
        asked = sorted(self._asked) if self._surveyed is not None else ()
        owners = ("a nested instance" if each < 0 else f"rank {each} or one of its descendants" for each in asked)
        holds = [Hold(FIRM, owner=owner, reason="is busy or does not respond") for owner in owners]
        if self._workload.unsettled():
            holds.append(Hold(FIRM, owner="a job", reason="is being started or killed"))
        return holds

    # -- the clock

    def _let_run(self) -> None:
        if not self.clock.is_running:
            self.clock.run()
            self._send_state_to_all()

    def _halt(self) -> None:
        if self.clock.is_running:
            self.clock.stop()
            self._send_state_to_all()

    def to_seconds(self, moment: int | None) -> float | None:
        """Convert microseconds since the start of the clock to seconds since the epoch."""
        return None if moment is None else (moment + self.clock.start) / MICROSECONDS
