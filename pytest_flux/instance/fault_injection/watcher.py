"""The thread that acts when a fault is due or something has happened in the instance.

With a virtual clock, the thread asks the instance to stop time (``clock.hold``), carries out the plan, and lets time
continue. So a fault happens at exactly its time, however the clock is advanced, and its consequences happen before
time moves on. Without a virtual clock, the thread waits in real time.

Each job event wakes the thread. It reacts immediately, with one exception: under ``clock.follow()``, the events of
mock jobs are handled only when time is about to move, that is, when all threads of the test wait. Reacting earlier
would race with those threads, and the same day would no longer give the same event logs.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client import waiting
from pytest_flux.clock.driving.patches import is_followed
from pytest_flux.instance.fault_injection.target import is_due_to_exit
from pytest_flux.system.unpatched import os, select, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc
    from pytest_flux.instance.fault_injection.plan import Plan
    from pytest_flux.instance.fault_injection.target import Instance

_POLL_INTERVAL = 0.1
"""Seconds between checks of conditions without a virtual clock. Services lag behind the events that wake us."""


class Watcher:
    """Runs until :meth:`close` is called or the instance exits. ``fail`` receives unexpected errors."""

    def __init__(
        self,
        flux: Instance,
        plan: Plan,
        lock: threading.RLock,
        fail: Callable[[BaseException], None],
        *,
        has_clock: bool,
    ) -> None:
        self._flux = flux
        self._uri = flux.uri
        self._plan = plan
        self._lock = lock
        self._fail = fail
        self._has_clock = has_clock
        self._wakeup = os.pipe()
        self._is_closing = False
        # The number of calls of update(), and how many of them the instance knows about.
        self._updates = self._applied = 0
        with waiting.real_time:
            self._progress = threading.Condition()
            self._thread = threading.Thread(target=self._run_until_closed, name="flux-faults", daemon=True)
            self._thread.start()

    def update(self) -> None:
        """Apply a changed plan. Time must not move before the instance knows when to stop it, so this waits."""
        if threading.current_thread() is self._thread:
            return
        with waiting.real_time, self._progress:
            self._updates = wanted = self._updates + 1
            os.write(self._wakeup[1], b"x")
            self._progress.wait_for(lambda: self._applied >= wanted or self._is_closing)

    def close(self) -> None:
        """Stop the thread."""
        self._is_closing = True
        os.write(self._wakeup[1], b"x")
        with waiting.real_time:
            self._thread.join()
        for descriptor in self._wakeup:
            os.close(descriptor)

    def _run_until_closed(self) -> None:
        try:
            if self._has_clock:
                self._run_in_virtual_time(self._flux.client)
            else:
                self._run_in_real_time()
        except ConnectionError, FileNotFoundError:
            # The instance has exited, perhaps on purpose. Its remaining faults are reported as missed.
            pass
        except BaseException as error:  # noqa: BLE001 - raised in the test
            if not self._is_closing:
                self._fail(error)
        finally:
            with self._progress:
                self._is_closing = True
                self._progress.notify_all()
            with suppress(OSError):
                self._flux.lifecycle.close_connection()

    def _run_in_real_time(self) -> None:
        while not self._is_closing:
            self._confirm_updates(self._updates)
            with self._lock:
                self._carry_out_plan(time.time())
                due, wants_events = self._plan.due, self._plan.wants_events
            timeout = _POLL_INTERVAL if wants_events else 3600.0
            self._wait_and_read(timeout if due is None else min(max(due - time.time(), 0.0), timeout))

    def _run_in_virtual_time(self, client: Flux) -> None:
        last: Rpc | None = None
        # The arguments of ``clock.hold`` that say which events we have already handled.
        handled: dict[str, Any] = {"after": 0.0}
        is_urgent = False
        while not self._is_closing:
            updates = self._updates
            with self._lock:
                due, wants_events = self._plan.due, self._plan.wants_events
                affects_clients = self._plan.affects_clients
            is_urgent = is_urgent and wants_events
            request = dict(handled) if wants_events else {}
            if is_urgent or due is not None:
                request["time"] = 0.0 if is_urgent else due
                request.update(passive=not is_urgent, until_submission=affects_clients)
            hold = client.rpc("clock.hold", request, nodeid=0, streaming=True)
            if last is not None:
                # Time would move if the previous request were canceled first.
                last.cancel()
                last.abandon()
            last = hold
            client.flush()
            self._confirm_updates(updates)
            while not hold.is_ready() and updates == self._updates and not self._is_closing:
                if wants_events and not is_urgent and self._has_urgent_events():
                    is_urgent = True
                    break
                self._wait_and_read(None, client)
            if hold.is_ready():
                answer = hold.get()
                handled = {"after": answer["now"], "job_events": answer["job_events"]}
                with self._lock:
                    # A fault may cause events at the same instant, for example start the next job.
                    is_urgent = self._carry_out_plan(answer["now"])

    def _carry_out_plan(self, now: float) -> bool:
        """Carry out the plan. Return whether that may have caused events."""
        try:
            has_acted = self._plan.act(now)
        except BaseException as error:  # noqa: BLE001 - raised in the test
            if not self._is_closing:
                # If the instance has exited, this raises the error that ends the thread.
                self._flux.rpc("attr.get", {"name": "rank"})
                if not is_due_to_exit(self._flux, error):
                    self._fail(error)
            return True
        # After a fault, the conditions are checked in the next round, once its consequences have happened.
        if not has_acted:
            try:
                self._plan.check_conditions(in_background=True)
            except BaseException as error:  # noqa: BLE001 - raised in the test
                # The plan has removed the condition, so nobody else would find the error.
                self._fail(error)
                return True
        self._is_closing = self._is_closing or self._plan.is_over
        return has_acted

    def _has_urgent_events(self) -> bool:
        return any(
            journal.has_real_events or (journal.has_events and not is_followed(self._uri))
            for journal in self._plan.journals
        )

    def _confirm_updates(self, updates: int) -> None:
        with self._progress:
            self._applied = updates
            self._progress.notify_all()

    def _wait_and_read(self, timeout: float | None, client: Flux | None = None) -> None:
        """Wait for a message or for :meth:`update`, and read what has arrived."""
        # The test's thread may close the journal of a nested instance that has exited.
        with self._lock:
            journals = {journal.fileno(): journal for journal in self._plan.journals}
        poll = select.poll()
        poll.register(self._wakeup[0], select.POLLIN)
        if client is not None:
            poll.register(client.fileno(), select.POLLIN)
        for descriptor in journals:
            poll.register(descriptor, select.POLLIN)
        ready = dict(poll.poll(None if timeout is None else timeout * 1000))
        if self._wakeup[0] in ready:
            os.read(self._wakeup[0], 4096)
        if client is not None and client.fileno() in ready:
            client.dispatch()
        for descriptor in journals.keys() & ready.keys():
            with self._lock:
                journals[descriptor].read()
