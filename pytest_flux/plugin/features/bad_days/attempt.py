"""One run of a test on a day with faults. ``search.py`` makes many such runs of each test.

The faults happen in one instance: the first to which the test submits jobs, or else its first. While a fixture holds
this instance, the whole process uses the instance's virtual clock instead of real time. The clock must apply to more
than the test function, because other fixtures may start threads of the code under test, which need the same time as
the test.
"""

from __future__ import annotations

import math
import time  # noqa: TID251 - measures the followed clock
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from pytest_flux.client.own_requests import own_requests
from pytest_flux.plugin.session.tracebacks import is_plain
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.faults import BadDay
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.settings import Settings

__tracebackhide__ = is_plain
EMBEDDED = ("auto", "embedded")
"""The values of ``broker`` that allow an embedded instance. Only its clock can be moved."""

_OF_THE_DAY = ("broker", "clock")
"""Settings that are the same on all days with faults, whatever the test requests."""

_TIMEOUT = 2.0
"""Seconds to wait for the list of jobs."""


class Attempt:
    """One run of a test, with the faults of ``day``. If ``is_hidden`` is set, the user sees no reports of the run.

    The faults happen in the instance with the index ``target``, among the embedded ones in the order of their start.
    ``has_more`` tells whether the test has started another one after it.

    After the run, ``length`` is the time for which the test had its instance, in seconds by the instance's clock.
    ``jobs`` is the number of jobs in the instance. ``is_hit`` tells whether a fault has happened.
    """

    def __init__(self, day: BadDay, target: int = 0, *, is_hidden: bool = False) -> None:
        self.day = day
        self.target = target
        self.has_more = False
        self._started = 0
        self.is_hidden = is_hidden
        self.length = 0
        self.jobs = 0
        self.is_hit = False
        self._wanted: Settings | None = None
        self._changed: Settings | None = None
        # The target while a fixture holds it, and the block in which we follow its clock.
        self._held: tuple[FluxInstance, ExitStack] | None = None
        self._is_following = False

    @property
    def has_instance(self) -> bool:
        """Whether the test has used an instance in which faults can happen."""
        return self._wanted is not None

    def settings(self) -> dict[str, Any]:
        """The settings that the test wants, as keywords for ``bad_days``."""
        from pytest_flux.instance.settings import non_defaults

        assert self._wanted is not None
        given = {name: value for name, value in non_defaults(self._wanted).items() if name not in _OF_THE_DAY}
        # Pass the size even if it is the default of the fixture, because ``bad_days`` has another default.
        return {"size": self._wanted.size, **given}

    def prepare(self, settings: Settings) -> Settings:
        """Change the settings of the target, so that faults can happen in it."""
        if settings.broker not in EMBEDDED:
            return settings
        index, self._started = self._started, self._started + 1
        self.has_more = index > self.target
        if index != self.target:
            return settings
        from pytest_flux.instance.fault_injection.days import settings_for_faults

        self._wanted = settings
        self._changed = replace(settings, **settings_for_faults(settings.attrs))
        return self._changed

    @contextmanager
    def live(self, flux: FluxInstance) -> Iterator[None]:
        """Cause the faults of the day while a fixture holds the target. Ignore other instances."""
        if flux.settings != self._changed or self.has_more:
            yield
            return
        self.length = 0
        try:
            with ExitStack() as stack:
                stack.enter_context(self.day.happen(flux))
                stack.enter_context(self._measuring(flux))
                self._held = flux, stack
                yield
        finally:
            # A plugin that reruns the test gets the same day again.
            self._started, self._held = 0, None

    def leave_clock(self, lifecycle: Lifecycle) -> None:
        """A test that stops the target itself must not go on with a clock that no longer exists."""
        if self._held is not None:
            target, stack = self._held
            if target.lifecycle is lifecycle:
                stack.close()

    def follow_restart(self, flux: FluxInstance) -> None:
        """Use the clock of the target again if the test has restarted it. Its faults have outlived the stop."""
        if self._held is None or self._is_following:
            return
        target, stack = self._held
        if flux is target:
            stack.enter_context(flux.clock.follow())
            stack.enter_context(self._measuring(flux))

    @contextmanager
    def _measuring(self, flux: FluxInstance) -> Iterator[None]:
        start, self._is_following = time.time(), True
        try:
            yield
        finally:
            self._is_following = False
        self.length += math.ceil(time.time() - start)
        with suppress(Exception):
            # Ignore errors, because the test may have ended the instance.
            stats = flux.owner.rpc("job-list.job-stats", {}, timeout=_TIMEOUT)
            with own_requests():
                listed = flux.lifecycle.client.jobs.list(["userid"], timeout=_TIMEOUT)
            jobs = sum(job["userid"] not in SIMULATED_USERIDS for job in listed) + stats["inactive_purged"]
            self.jobs = max(self.jobs, jobs)
        self.is_hit = bool(flux.lifecycle.injected.fault_history)
