"""Which test or fixture a new program belongs to, and when it must end (``instance/leftover_programs.py``)."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakSet

from pytest_flux.environment.environ_changes import assign
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.environment.ownership.rule import STARTED_BY
from pytest_flux.environment.stand_ins.shell_list import OWNER
from pytest_flux.instance.leftover_programs import Mark
from pytest_flux.plugin.session.current import current_request
from pytest_flux.plugin.settings import options
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    import pytest

    from pytest_flux.instance.lifecycle import Lifecycle


class Marks:
    """A mark for each fixture of wide scope, and one for the current test together with its other fixtures.

    An instance with ``restore=False`` has a mark of its own, which everything gets that is started through it.

    Instances that others use too get no marks, because their programs are not ours to end. There, an *owner* only
    keeps the stand-ins of one test away from the jobs of the others (``environment/stand_ins/shell_list.py``).
    """

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        # The key None stands for the test.
        self._marks: dict[pytest.FixtureRequest | Lifecycle | None, Mark] = {}
        self._owners: dict[pytest.FixtureRequest | Lifecycle | None, str] = {}
        self.of_session: str | None = None
        self._expired: list[Mark] = []
        self._instances: WeakSet[Lifecycle] = WeakSet()
        self._keeps_programs: bool = options.value_of(config, "keep_programs")

    def add_instance(self, lifecycle: Lifecycle) -> None:
        """Mark the programs and jobs that are started through an instance from now on."""
        self._instances.add(lifecycle)
        lifecycle.started_by = partial(self._hand_out, lifecycle)

    def add_attached(self, lifecycle: Lifecycle) -> None:
        """Give the environments of an instance that another process has started an owner from now on."""
        lifecycle.owners = lambda: [self._name_owner(current_request(self._config)), *self._owners.values()]

    def _name_owner(self, request: pytest.FixtureRequest | None) -> str:
        owner = _owner_of(request)
        if owner is not None and owner not in self._owners:
            owner.addfinalizer(lambda: self._owners.pop(owner, None))
        return self._owners.setdefault(owner, f"{os.getpid()}-{os.urandom(6).hex()}")

    def keep_programs_of(self, lifecycle: Lifecycle, fixture: str) -> None:
        """Let the programs and jobs of an instance outlive their tests, until the instance's own mark expires."""
        self._marks[lifecycle] = Mark(f"the fixture {fixture}", keeps_programs=self._keeps_programs)

    def current(self) -> Mark | None:
        """The mark of the current test or fixture, if it has needed one."""
        return self._marks.get(_owner_of(current_request(self._config)))

    def _hand_out(self, lifecycle: Lifecycle) -> Mark:
        return self._mark_for(current_request(self._config), [lifecycle])

    def _mark_for(self, request: pytest.FixtureRequest | None, instances: list[Lifecycle]) -> Mark:
        owner = next((each for each in instances if each in self._marks), None) or self._with_mark(_owner_of(request))
        for lifecycle in instances:
            if lifecycle.is_running and lifecycle.pid is not None:
                self._marks[owner].owner.add_instance(lifecycle.rundir, lifecycle.pid)
        return self._marks[owner]

    def _with_mark(self, owner: pytest.FixtureRequest | None) -> pytest.FixtureRequest | None:
        if owner not in self._marks:
            name = "the test" if owner is None else f"the fixture {owner.fixturename}"
            # Several threads of a test may start their first program together.
            self._marks.setdefault(owner, Mark(name, keeps_programs=self._keeps_programs))
            if owner is not None:
                owner.addfinalizer(lambda: self.expire(owner))
        return owner

    def switch_to(self, request: pytest.FixtureRequest | None) -> None:
        """Update ``os.environ`` inside a block of ``environ()`` that spans several fixtures or tests."""
        if os.environ.get(OWNER, "").partition("-")[0] == str(os.getpid()):
            assign(OWNER, self._name_owner(request))
        # Leave the mark of --flux-environ=session, and that of another pytest, whose test has started this one.
        value = os.environ.get(STARTED_BY, "")
        if value.startswith(f"{os.getpid()}-") and value != self.of_session:
            uri = instance_uri(os.environ)
            entered = [each for each in self._instances if each.is_running and f"{each.rundir}/" in uri]
            assign(STARTED_BY, self._mark_for(request, entered).value)

    def expire(self, owner: pytest.FixtureRequest | Lifecycle | None) -> None:
        """Record that a fixture or the test has been torn down, or that an instance is being stopped."""
        self._owners.pop(owner, None)
        if owner in self._marks:
            self._expired.append(self._marks.pop(owner))

    def end_expired(self) -> None:
        """End the programs of expired marks. Stop or restore instances first, so that Flux itself ends its jobs."""
        while self._expired:
            self._expired[-1].end_processes()
            self._expired.pop()

    def close(self) -> None:
        """End all programs."""
        for owner in list(self._marks):
            self.expire(owner)
        self.end_expired()


def _owner_of(request: pytest.FixtureRequest | None) -> pytest.FixtureRequest | None:
    return None if request is None or request.scope == "function" else request
