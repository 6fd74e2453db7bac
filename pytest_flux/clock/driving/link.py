"""The driver's connection to rank 0, which moves the instance and finds the holds of processes."""

from __future__ import annotations

import errno
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from pytest_flux.client.waiting import real_time
from pytest_flux.clock.errors import clock_error
from pytest_flux.clock.following import board as shared
from pytest_flux.clock.following.wait import MICROSECONDS
from pytest_flux.clock.holds import WAITING, Hold
from pytest_flux.clock.inspection.activity import ProcessWatch
from pytest_flux.clock.inspection.programs import Programs
from pytest_flux.system.unpatched import _thread, os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.clock.driving.members import Members

_ORPHAN = Hold(WAITING, root=-1, owner="a background process", reason="keeps the output of a program open")
_ENDED = (
    "the instance has ended, so `sleep`, stand-ins and new processes wait in real time; "
    "let the tool exit when it loses the instance, or stop it"
)


class Link:
    """Sends ``clock.look`` on ``flux``, a dedicated connection. Times are in microseconds."""

    def __init__(self, flux: Flux, now: int) -> None:
        self.uri = flux.uri
        self.members: Members | None = None
        self.programs = Programs(flux.uri)
        self.lock = _thread.allocate_lock()
        """Must be held for :meth:`look`."""
        self.reached = now
        """The time of the instance."""
        self.is_busy = False
        """Whether the last look has found any processes."""
        self.has_jobs = False
        """Whether the last look has found active jobs."""
        self.is_delaying = False
        """Whether the last look has found that a race is holding something back."""
        self.last_event = now
        """The time of the last shared event (``stretch.py``). Each look sends it to rank 0, and updates it."""
        self.poller = self.poll_length = 0
        """The id of a shell script whose poll was due at the last look, or 0, and the length of that poll."""
        self.has_stretched = False
        """Whether rank 0 has lengthened the ``sleep`` of a script. The driver resets it."""
        self.own_holds: list[Hold] = []
        """The holds that only the driver can see. The next look adds them to the table in rank 0."""
        self._holds: list[Hold] = []
        self._flux = flux
        # Held while a fault ends the instance; None if there is no such fault.
        self._ending: threading.Lock | None = None
        self._watch: ProcessWatch | None = None

    def look(
        self,
        goal: int,
        list_programs: Callable[[], list[int]],
        *,
        is_deadline: bool,
        wakes: bool,
        keeps_delays: bool,
        hurries: bool,
    ) -> tuple[float, list[Hold]]:
        """Move the instance to ``goal``. Return its next timer, and the holds of its processes and the programs.

        ``is_deadline`` means that a thread wakes at the goal. The instance stops early if a fault happens on the way.
        With ``wakes``, the next process that is due takes its turn first. The delays of races end first,
        unless the look ``keeps_delays``. Those of nested instances end only if it ``hurries``.
        """
        # This comes first: a member that blocks later may have started a program that the lists lack.
        blocked = {} if self.members is None else self.members.find_blocked()
        programs, joined = list_programs(), [] if self.members is None else self.members.pids()
        if self.members is not None:
            programs = [*programs, *self.members.outsiders.detached()]
        request = {"to": goal / MICROSECONDS, "first": is_deadline, "driver": os.getpid(), "holds": self.own_holds}
        state = self._ask(
            {
                **request,
                **blocked,
                "wake": wakes,
                "keep_delays": keeps_delays,
                "hurry": hurries,
                "event": self.last_event / MICROSECONDS,
                "programs": programs,
                "members": joined,
                "passive": self.programs.passive(self._holds),
            }
        )
        self.is_busy = state["busy"] or bool(programs or joined)
        self.is_delaying = state.get("delaying", False)
        if polling := state.get("polling"):
            self.last_event = round(polling["event"] * MICROSECONDS)
            self.has_jobs, self.poller, self.poll_length = polling["has_jobs"], polling["script"], polling["length"]
            self.has_stretched |= polling["has_stretched"]
        due, holds = self._note_time(state), [Hold(*each) for each in state["holds"]]
        self._holds = holds
        self.own_holds = [_ORPHAN] if self.members is None and self.programs.has_orphans else []
        if self.members is not None:
            self.members.read(joined)
            if all(each.kind == WAITING for each in holds):
                self.own_holds = self.members.find_holds(
                    set(state["inferred"]).difference(each.pid for each in holds)
                )
        return due, holds + self.own_holds

    def move_quietly(self, goal: int) -> float:
        """Move the instance to ``goal`` without a look at the processes, and return its next timer."""
        return self._note_time(self._ask({"to": goal / MICROSECONDS, "quiet": True}))

    def _note_time(self, state: dict[str, Any]) -> float:
        self.reached = round(state["now"] * MICROSECONDS)
        if self.members is not None:
            self.members.board.fields[shared.REACHED] = self.reached
        return math.inf if state["next"] is None else round(state["next"] * MICROSECONDS)

    def _ask(self, payload: dict[str, Any]) -> dict[str, Any]:
        with real_time:
            try:
                return self._flux.rpc("clock.look", payload, nodeid=0).get()
            except OSError as error:
                if error.errno == errno.EDEADLK:
                    raise clock_error(error) from None
                if self._ending is None:
                    raise
                with self._ending:
                    return self._look_without_instance(payload)

    def _look_without_instance(self, payload: dict[str, Any]) -> dict[str, Any]:
        watch = self._watch = self._watch or ProcessWatch()
        members = payload.get("members", [])
        found = watch.look(payload.get("programs", []) + members, (), (), payload.get("passive", []) + members)
        holds = [each._replace(remedy=_ENDED) for each in found]
        return {"now": payload["to"], "next": None, "busy": False, "holds": holds, "inferred": list(watch.cpu)}

    @property
    def has_ended(self) -> bool:
        """Whether a fault has ended the instance, so that we look at the programs ourselves."""
        return self._watch is not None

    @contextmanager
    def outlive(self) -> Iterator[None]:
        """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
        self._ending = _thread.allocate_lock()
        with self._ending:
            if self.members is not None:
                self.members.keep_tables()
            yield
