"""Make faults happen at their time: ``flux_instance.faults``.

A thread asks the instance to stop time (``clock.hold``) when the next fault is due, causes the fault, and lets time
continue. So a fault happens at exactly its time, whoever moves the clock, and everything that it causes happens
before time moves on.

A fault can have a condition (``when``), and :meth:`Faults.always` adds conditions that must stay true. If there are
conditions, the instance also stops time after each event, until the thread has checked them.
"""

from __future__ import annotations

import heapq
import itertools
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timezone
from functools import partial
from typing import TYPE_CHECKING

from pytest_flux.injection.kinds import Fault, Instance, Lasting, OfJob, time_of
from pytest_flux.simtime.clock import seconds_of
from pytest_flux.simtime.patches import interrupt
from pytest_flux.system import waiting
from pytest_flux.system.unpatched import os, select

if TYPE_CHECKING:
    from pytest_flux.client import Rpc

Condition = Callable[[Instance], object]


History = list[tuple[datetime, str]]
"""What has happened: times, each with a fault and "begins" or "ends"."""


def tell(history: History) -> str:
    """The text of a history, with a line for each event."""
    return "\n".join(f"{time:%d %H:%M:%S} {what}" for time, what in history)


class Broken(AssertionError):
    """A condition of :meth:`Faults.always` was false. The text names the condition and the time."""

    __module__ = "pytest_flux.faults"


class Faults:
    """Cause faults in an instance: ``flux_instance.faults.add(drain(rank=2, at="3m"))``.

    Times count from the first use of ``flux_instance.faults``. ``history`` lists what has happened: the time, and the
    fault with "begins" or "ends".
    """

    def __init__(self, flux: Instance) -> None:
        self.history: History = []
        self._flux = flux
        self._start = time_of(flux)
        self._lock = threading.RLock()
        # Planned actions: the time, a number that keeps actions of the same time in order, and the function to call.
        self._plan: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self._pending: list[Fault] = []
        self._lasting: list[Lasting] = []
        self._always: list[Condition] = []
        self._error: BaseException | None = None
        self._thread: threading.Thread | None = None
        self._wakeup = (-1, -1)
        self._is_closing = False
        self._is_ready = threading.Event()

    def __repr__(self) -> str:
        return f"<Faults of {self._flux!r}>"

    def add(self, *faults: Fault) -> None:
        """Plan faults. Without a condition, a fault happens at once if it has no time, or if its time has passed."""
        waiting.before_request("")
        with waiting.real_time, self._lock:
            now = time_of(self._flux)
            for fault in faults:
                if self._is_closing:
                    # Skip the other faults, because the previous one has ended the instance.
                    return
                due = now if fault.at is None else self._start + seconds_of(fault.at)
                if due > now:
                    self._at(due, partial(self._try, fault))
                else:
                    self._try(fault)
        self._change()

    def end(self) -> None:
        """End all lasting faults now: undrain nodes, start queues, and so on."""
        with waiting.real_time, self._lock:
            for fault in list(self._lasting):
                self._end(fault)

    def always(self, *conditions: Condition) -> None:
        """Check conditions after each event in the instance. If a condition returns a false value, the test fails.

        A condition is a function that gets the instance. It may also raise an error, for example with an assert
        statement. A change in the tested code alone does not cause a check.
        """
        self._always += conditions
        self._change()

    def check(self) -> None:
        """Raise the error of a condition, or of a fault, if there was one."""
        error, self._error = self._error, None
        if error is not None:
            raise error

    # -- the plan

    def _at(self, time: float, action: Callable[[], None]) -> None:
        heapq.heappush(self._plan, (time, next(self._numbers), action))

    def _try(self, fault: Fault) -> None:
        """Cause a fault. If it cannot happen yet, add it to the pending faults."""
        if (fault.when is not None and not fault.when(self._flux)) or not fault.is_ready(self._flux):
            if fault not in self._pending:
                self._pending.append(fault)
            return
        if fault in self._pending:
            self._pending.remove(fault)
        if isinstance(fault, OfJob) and not fault.can_hit(fault._find(self._flux)["state"]):
            # The job has passed the states in which this fault can happen. So do not cause the fault, nor add it to
            # the history.
            return
        now = self._note(fault, "begins")
        if fault.is_last:
            self._is_closing = True
            for planned in (self._plan, self._pending, self._lasting, self._always):
                planned.clear()
        if not self._equals(fault) or fault.is_undone(self._flux):
            fault.begin(self._flux)
        if isinstance(fault, Lasting):
            self._lasting.append(fault)
            if fault.lasts is not None:
                self._at(now + seconds_of(fault.lasts), partial(self._end, fault))

    def _end(self, fault: Lasting) -> None:
        if fault in self._lasting:
            self._lasting.remove(fault)
            self._note(fault, "ends")
            others = self._equals(fault)
            if others:
                others[-1].outlast(self._flux)
            else:
                fault.end(self._flux)

    def _equals(self, fault: Fault) -> list[Lasting]:
        """The faults that have the same effect now. The effect ends with the last of them."""
        return [other for other in self._lasting if other.effect == fault.effect]

    def _note(self, fault: Fault, what: str) -> float:
        now = time_of(self._flux)
        self.history.append((datetime.fromtimestamp(now, timezone.utc), f"{fault!r} {what}"))
        return now

    # -- the thread

    def _change(self) -> None:
        """Start the thread if there is something to do. If the thread runs, tell it that the plan has changed."""
        if not self._plan and not self._pending and not self._always:
            return
        # This raises ClockError if the instance has no clock that can be stopped.
        assert self._flux.clock
        if self._thread is None:
            self._wakeup = os.pipe()
            self._thread = threading.Thread(target=self._run, name="flux-faults", daemon=True)
            with waiting.real_time:
                self._thread.start()
        elif threading.current_thread() is not self._thread:
            self._is_ready.clear()
            os.write(self._wakeup[1], b"x")
        with waiting.real_time:
            # Wait until the thread has told the instance when to stop time. Until then, time must not move.
            self._is_ready.wait()

    def close(self) -> None:
        """End the thread. Planned faults do not happen any more."""
        if self._thread is not None:
            self._is_closing = True
            os.write(self._wakeup[1], b"x")
            with waiting.real_time:
                self._thread.join()
            self._thread = None
            for descriptor in self._wakeup:
                os.close(descriptor)

    def _run(self) -> None:
        try:
            self._work()
        except Exception as error:  # noqa: BLE001
            if not self._is_closing:
                self._error = error
                interrupt(error)
        finally:
            self._is_ready.set()
            with suppress(OSError):
                self._flux.close_connection()

    def _work(self) -> None:
        """In a loop, let the instance stop time when an action is due, and do the action."""
        client, checked = self._flux.client, 0.0
        poll = select.poll()
        poll.register(client.fileno(), select.POLLIN)
        poll.register(self._wakeup[0], select.POLLIN)
        last: Rpc | None = None
        while not self._is_closing:
            with self._lock:
                order = {"time": self._plan[0][0]} if self._plan else {}
                if self._pending or self._always:
                    order["after"] = checked
            hold = client.rpc("clock.hold", order, nodeid=0, streaming=True)
            if last is not None:
                # Cancel the old ``clock.hold`` only after sending the new one: without a ``clock.hold``, the instance
                # would not stop time.
                last.cancel()
                last.abandon()
            client.flush()
            self._is_ready.set()
            while not hold.is_ready() and not self._has_news(poll):
                client.dispatch()
            if hold.is_ready():
                checked = float(hold.get()["now"])
                with self._lock:
                    self._do(checked)
            last = hold

    def _has_news(self, poll: select.poll) -> bool:
        """Wait for a message of the instance or a call of :meth:`_change`. Return True for such a call."""
        if any(descriptor == self._wakeup[0] for descriptor, _ in poll.poll()):
            os.read(self._wakeup[0], 4096)
            return True
        return False

    def _do(self, now: float) -> None:
        while self._plan and self._plan[0][0] <= now + 1e-6:
            heapq.heappop(self._plan)[2]()
        for fault in list(self._pending):
            self._try(fault)
        for condition in self._always:
            if not condition(self._flux):
                name = getattr(condition, "__name__", repr(condition))
                moment = datetime.fromtimestamp(now, timezone.utc)
                raise Broken(f"{name} is false at {moment:%Y-%m-%d %H:%M:%S}")
