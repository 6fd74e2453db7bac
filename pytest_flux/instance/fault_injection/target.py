"""The instance interface for fault injection. ``FluxInstance`` provides it, but lies in a higher layer."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.clock.clock import ClockError
from pytest_flux.system.unpatched import subprocess, time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.clock.clock import InstanceClock
    from pytest_flux.instance.fault_injection.known_jobs import Selection
    from pytest_flux.instance.job import Job

Condition = Callable[[Any], object]
"""A user-supplied function. It receives the user's whole instance, which we only pass on."""


class _Broker(Protocol):
    @property
    def is_running(self) -> bool: ...
    def kill(self, signum: int = ..., /) -> None: ...
    def _lose(self) -> None: ...
    def wait(self) -> object: ...
    def start(self) -> object: ...


class Settings(Protocol):
    """The settings on which faults depend."""

    @property
    def timeout(self) -> float: ...  # noqa: D102
    @property
    def has_fake_nodes(self) -> bool: ...  # noqa: D102


class _Ends(Protocol):
    has_full_disk: bool

    @property
    def killed(self) -> Collection[int]: ...
    @property
    def suspended(self) -> Collection[int]: ...
    def descendants_of(self, ranks: set[int], /) -> set[int]: ...


class _Run(Protocol):
    @property
    def is_reused(self) -> bool: ...
    @property
    def ends(self) -> _Ends: ...


class _Lifecycle(Protocol):
    before_saving: list[Callable[[], None]]

    @property
    def run(self) -> _Run: ...
    @property
    def is_of_fixture(self) -> bool: ...
    @property
    def can_be_restored(self) -> bool: ...
    @property
    def selection(self) -> Selection | None: ...
    def engine(self) -> str | None: ...
    def close_connection(self) -> None: ...


class Instance(Protocol):
    """The instance in which faults happen. ``FluxInstance`` documents the members."""

    @property
    def uri(self) -> str: ...  # noqa: D102
    @property
    def is_running(self) -> bool: ...  # noqa: D102
    @property
    def is_suspended(self) -> bool: ...  # noqa: D102
    @property
    def client(self) -> Flux: ...  # noqa: D102
    @property
    def clock(self) -> InstanceClock: ...  # noqa: D102
    @property
    def brokers(self) -> Sequence[_Broker]: ...  # noqa: D102
    @property
    def settings(self) -> Settings: ...  # noqa: D102
    @property
    def lifecycle(self) -> _Lifecycle: ...  # noqa: D102
    @property
    def faults(self) -> Any: ...  # noqa: ANN401, D102 - the injector imports this module
    def job(self, jobid: int, /) -> Job: ...  # noqa: D102
    def rpc(  # noqa: D102
        self, topic: str, payload: dict[str, Any] | None = ..., *, rank: int = ..., timeout: float | None = ...
    ) -> dict[str, Any]: ...


def has_clock(flux: Instance) -> bool:
    """Whether the instance has a virtual clock."""
    try:
        return bool(flux.clock)
    except ClockError:
        return False


def may_be_of_flux(error: BaseException) -> bool:
    """Whether ``error`` may be that of a request or command."""
    if not isinstance(error, (OSError, subprocess.CalledProcessError)):
        return False
    # A failure to connect names a URI. Any other name is that of one of the user's files.
    name = getattr(error, "filename", None)
    return name is None or "://" in str(name)


def is_due_to_exit(flux: Instance, error: BaseException) -> bool:
    """Whether ``error`` may be that of a request or command, and rank 0 has exited or is shutting down."""
    if not may_be_of_flux(error) or 0 in flux.lifecycle.run.ends.suspended:
        return False
    if not flux.is_running:
        return True
    try:
        # This fails once the shutdown has begun. A real broker unloads its services long before it stops responding.
        flux.rpc("state-machine.wait", rank=0)
    except OSError as refusal:
        return not isinstance(refusal, TimeoutError)
    return False


def has_exited(flux: Instance) -> bool:
    """Whether rank 0 is gone. One that is suspended or still shutting down is not."""
    if 0 in flux.lifecycle.run.ends.suspended:
        return False
    if not flux.is_running:
        return True
    try:
        flux.rpc("attr.get", {"name": "rank"}, rank=0)
    except OSError as error:
        return isinstance(error, (ConnectionError, FileNotFoundError))
    return False


def time_of(flux: Instance) -> float:
    """The time of an instance, in seconds since the epoch. For a real Flux, this is the time of the system."""
    try:
        return flux.clock.now().timestamp()
    except ClockError:
        return time.time()
