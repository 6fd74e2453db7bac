"""An instance in the pool, and whether it is still fit for the next test.

Anyone may stop, kill or restart an instance, so the pool looks at it before and after the set-up of each wide
fixture, and after each test. What follows depends on who has done it:

* The fixture that holds the instance: this is the state in which its tests want the instance.
* Another wide fixture: the same, but only for the tests that use that fixture, and until it is torn down.
* A test, or the teardown of a fixture: the instance is *spent*, and the next test gets a new one. That is no leak.

An instance with ``restore=False`` has no baseline, and is never spent or broken.

If a parametrized wide fixture stops an instance that it has requested from another fixture, it gets the stopped
instance for its next parameter.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.clock.clock import ClockError
from pytest_flux.plugin.instances.sharing.baseline import Baseline
from pytest_flux.plugin.session import pytest_private

if TYPE_CHECKING:
    import pytest

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle
    from pytest_flux.instance.log import InstanceLog
    from pytest_flux.instance.settings import Settings
    from pytest_flux.plugin.settings.resolve_settings import Given, Node


class InstanceKey(NamedTuple):
    """The key by which a warm instance is found. ``fixture`` is empty if any fixture may take the instance."""

    settings: Settings
    fixture: str


class _Life(NamedTuple):
    """How far an instance has got. Each start opens a new log, and ``stop()`` and ``kill()`` close it."""

    log: InstanceLog
    is_stopped: bool
    # None if rank 0 is among them. The others then follow at their own pace.
    dead_ranks: frozenset[int] | None


def _life_of(lifecycle: Lifecycle) -> _Life:
    is_stopped = lifecycle.run.output.is_closed
    is_dead = is_stopped or (lifecycle.pid is not None and not lifecycle.is_leader_alive())
    return _Life(lifecycle.run.output, is_stopped, None if is_dead else frozenset(lifecycle.run.dead_brokers()))


class PooledInstance:
    """An instance that a fixture holds, or that is warm.

    ``user`` is the current test if it uses the instance. ``last`` is the previous test that used the instance;
    ``is_new`` says that there was none. ``request`` belongs to the fixture that holds the instance. A warm instance
    stops at the end of the collection node ``node``; None means that the instance never becomes warm. ``broken`` is
    the reason why the instance could not be restored.
    """

    def __init__(self, name: str, instance: FluxInstance, scope: str, nodeid: str) -> None:
        self.name = name
        self.instance = instance
        self.scope = scope
        self.nodeid = nodeid
        # Whether the error of its shutdown, which quotes the log, has been reported.
        self.is_log_shown = False
        self.failed = False
        self.baseline: Baseline | None = None
        self.user: pytest.Item | None = None
        self.last: pytest.Item | None = None
        self.request: pytest.FixtureRequest | None = None
        self.node: Node | None = None
        self.key: InstanceKey | None = None
        # The keywords of the call, if the instance is from ``flux_instance_factory``.
        self.keywords: Given | None = None
        # For each replacement of the instance so far: the last test that had used it.
        self.replaced_after: list[str] = []
        self.reset()

    def reset(self) -> None:
        """Treat the instance as one that has just started."""
        self.is_new = True
        self.is_spent = False
        self.broken = ""
        # What has happened to jobs of fixtures, by id, such as "purged during test_a.py::test_a".
        self.lost_jobs: dict[int, str] = {}
        # If the instance has a virtual clock: the time at which the current test began.
        self.since = None if self.instance.settings.clock is None else 0.0
        self._mark = (self.instance.lifecycle.run.output, 0)
        self._life = _Life(self.instance.lifecycle.run.output, False, frozenset())
        # The fixtures, apart from the holder, that have stopped or restarted the instance or its brokers.
        self._stoppers: list[str | None] = []

    # -- tests

    def is_requested_by(self, item: pytest.Item) -> bool:
        """Whether a test requests the fixture's name. That may mean another instance; see ``roles.py``."""
        if self.scope == "function" and self.user is item:
            return True
        return self.fixture in pytest_private.requested_fixtures(item)

    @property
    def fixture(self) -> str | None:
        """The fixture through which tests get the instance. For ``flux_instance_factory``, that is its caller."""
        return self.name if self.request is None else self.request.fixturename

    @property
    def needs_stop(self) -> bool:
        """Whether this process must still stop the instance: it is not attached, and no test has stopped it."""
        return self.instance.lifecycle.pid is not None

    @property
    def keeps_state(self) -> bool:
        """Whether several tests use the instance, and build on each other."""
        return self.scope != "function" and not self.instance.settings.restore

    @property
    def mark(self) -> int:
        """The position in the log at which the current test began, or 0 if the instance was restarted since then."""
        log, position = self._mark
        return position if log is self.instance.lifecycle.run.output else 0

    def mark_log(self) -> None:
        """Leave the log so far out of reports."""
        log = self.instance.lifecycle.run.output
        self._mark = (log, log.position())

    def begin_records(self) -> None:
        """Leave the log and the jobs so far out of the reports of the test that begins."""
        lifecycle = self.instance.lifecycle
        if self.is_stopped or 0 in lifecycle.run.dead_brokers():
            # Keep the end of the log: it is the only evidence if the test has expected a running instance.
            return
        self.mark_log()
        if self.keeps_state:
            lifecycle.file_protection.record(lifecycle.run)
            return
        lifecycle.record_jobs(skip_existing=True)
        if self.since is not None:
            with contextlib.suppress(OSError, ClockError):
                self.since = self.instance.clock.now().timestamp()

    def end_use(self) -> None:
        """Record that the current test has ended."""
        self.last, self.user, self.is_new = self.user, None, False

    # -- stops and restarts

    @property
    def is_stopped(self) -> bool:
        """Whether ``stop()`` or ``kill()`` has been called since the last start."""
        return self.instance.lifecycle.run.output.is_closed

    @property
    def is_finished(self) -> bool:
        """Whether rank 0 had exited at the last call of :meth:`attribute_stops`."""
        return self._life.dead_ranks is None

    def is_alive(self) -> bool:
        """Whether rank 0 is running. This takes a request."""
        return _life_of(self.instance.lifecycle).dead_ranks is not None

    @property
    def is_usable(self) -> bool:
        """Whether the instance is neither spent nor broken."""
        return not (self.is_spent or self.broken)

    def suits(self, item: pytest.Item) -> bool:
        """Whether a test can have the instance as it is. Otherwise it must be replaced."""
        if self.keeps_state:
            return True
        is_wanted_so = set(self._stoppers).issubset(pytest_private.requested_fixtures(item))
        return self.is_usable and is_wanted_so and not self.instance.lifecycle.has_ended

    def notice_stop(self) -> None:
        """Find out whether a test or a teardown has stopped or restarted the instance."""
        if self.keeps_state:
            return
        log = self.instance.lifecycle.run.output
        # The baseline notices changes of single brokers, but a finished instance has none.
        is_revived = self.is_finished and self.is_alive()
        self.is_spent |= is_revived or (log, log.is_closed) != (self._life.log, self._life.is_stopped)

    def attribute_stops(self, request: pytest.FixtureRequest | None) -> None:
        """Look for stops and restarts by the wide fixture of ``request``, or by a test if that is None."""
        if self.keeps_state or not self.is_usable:
            return
        lifecycle = self.instance.lifecycle
        life = _life_of(lifecycle)
        # Leave a crash to the check after the test, which reports it.
        if request is None or any(lifecycle.run.failed_brokers().values()):
            self.notice_stop()
            self._life = life
        elif life != self._life:
            self._life, self.baseline = life, None
            if request is not self.request:
                self._stoppers.append(request.fixturename)
                request.addfinalizer(partial(self._spend, self._stoppers))
            with self.breaking_on_error():
                self.remember()

    def _spend(self, stoppers: list[str | None]) -> None:
        # A replacement has a list of its own.
        self.is_spent |= stoppers is self._stoppers

    # -- the baseline

    def remember(self) -> None:
        """Record the state to which the instance is restored after each test."""
        is_restored = self.instance.lifecycle.can_be_restored and not self.keeps_state
        if self.baseline is None and is_restored and not self.is_finished:
            self.baseline = Baseline(self.instance)

    @contextlib.contextmanager
    def breaking_on_error(self) -> Iterator[None]:
        """Let an error break this instance, instead of failing a test or fixture that may not even use it."""
        try:
            yield
        except Exception as error:  # noqa: BLE001 - a test may have done anything to the instance
            self.broken = f"the instance could not be restored: {type(error).__name__}: {error}"
