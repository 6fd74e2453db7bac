"""The instances of this process, for the code that must know about more than one.

They share ``os.environ``, so a job of one instance can run the stand-ins of another, and inherit its directories.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakKeyDictionary

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun
    from pytest_flux.instance.job import Job


class _Program(Protocol):
    name: str
    path: str
    calls: list[Any]


class _StandInsAndFaults(Protocol):
    @property
    def programs(self) -> Sequence[_Program]: ...


class _Lifecycle(Protocol):
    run: BrokerRun

    @property
    def history(self) -> object: ...

    @property
    def injected(self) -> _StandInsAndFaults: ...

    @property
    def may_respond(self) -> bool: ...


class _Instance(Protocol):
    @property
    def _lifecycle(self) -> _Lifecycle: ...

    def job(self, jobid: int, /) -> Job: ...


# Unlike a WeakSet, this keeps the order.
_instances: WeakKeyDictionary[_Instance, None] = WeakKeyDictionary()


def add(instance: _Instance) -> None:
    """Remember a new instance for as long as it exists."""
    _instances[instance] = None


def running() -> dict[_Lifecycle, _Instance]:
    """The instances that have started and whose stop has not begun, the oldest first."""
    found: dict[_Lifecycle, _Instance] = {}
    for instance in _instances.copy():
        # The property `lifecycle` would count as a use by the test.
        lifecycle = instance._lifecycle
        if lifecycle.run.has_started and lifecycle.run.is_in_service:
            found.setdefault(lifecycle, instance)
    return found


def stand_ins_for(lifecycle: _Lifecycle) -> list[_Program]:
    """The stand-ins that the jobs of an instance can find: its own, and those that the others have put on PATH."""
    others = [program for each in running() if each is not lifecycle for program in each.injected.programs]
    return [*lifecycle.injected.programs, *(program for program in others if "/" not in program.name)]
