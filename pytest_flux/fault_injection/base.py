"""The base classes of faults. The repr of a fault is the call that creates it: ``drain(rank=2, at="3m")``."""

from __future__ import annotations

import errno
import json
from collections.abc import Callable
from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import SPARE
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import RUN
from pytest_flux.simtime.clock import ClockError, Delay, seconds_of
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client.jobs import HasId
    from pytest_flux.fault_injection.journal import KnownJob

    JobSelector = int | str | HasId

Instance = Any
"""A FluxInstance, which is in a higher layer."""

_WHEN = ("at", "after_job", "when", "lasts")
"""The fields that all faults have. They are shown last, and only if they are not the default."""

FINISHED, STARTED = "the job had already finished", "the job had already started"
_TOO_LATE = {
    **dict.fromkeys(("is inactive", "is not running", "unknown job", "No such file"), FINISHED),
    "resources are allocated": STARTED,
}
"""Words in Flux's errors for requests that come too late, and what we tell the user."""


class TooLate(Exception):
    """The job has left the states in which the fault can happen."""


def as_text(delay: Delay) -> str:
    """Format a delay without loss, for example as "3m"."""
    seconds = seconds_of(delay)
    for unit, length in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds and seconds % length == 0:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:g}s" if seconds == float(f"{seconds:g}") else f"{seconds!r}s"


def has_clock(flux: Instance) -> bool:
    """Whether the instance has a virtual clock."""
    try:
        return bool(flux.clock)
    except ClockError:
        return False


def _selector(kind: str, name: str, value: object) -> int | str:
    """Normalize the argument that names a job. Raises TypeError or ValueError if it can never match."""
    found = getattr(value, "id", value)
    if isinstance(found, str) and found.isascii() and found.isdigit():
        found = int(found)
    text = f"{kind}({name}={value!r}): expected a Job, a job id, a job name, or a job number counting from 1"
    if isinstance(found, bool) or not isinstance(found, (int, str)):
        raise TypeError(text)
    if not found or (isinstance(found, int) and not 0 < found < 1 << 64):
        raise ValueError(text)
    return int(found) if isinstance(found, int) else found


def time_of(flux: Instance) -> float:
    """The time of an instance, in seconds since the epoch. For a real Flux, this is the time of the system."""
    try:
        return float(flux.clock.now().timestamp())
    except ClockError:
        return time.time()


@dataclass(frozen=True, kw_only=True, repr=False)
class Fault:
    """Base class of faults. A fault happens immediately, or as soon as all of the following that are given allow it.

    ``at`` is a delay, counted from the first use of ``flux_instance.faults``. ``after_job`` is a job that must have
    started: a Job, an id, a name or a number. ``when`` is a function that takes the instance and must return a true
    value. It is called after each event in the instance; a change in the code under test alone does not trigger it.
    """

    at: Delay | None = None
    after_job: JobSelector | None = None
    when: Callable[[Instance], object] | None = None

    needs_embedded = False

    def __post_init__(self) -> None:
        for name in ("at", "by", "lasts"):
            if (delay := getattr(self, name, None)) is not None:
                object.__setattr__(self, name, as_text(delay))
        kind = type(self).__name__
        if self.after_job is not None:
            object.__setattr__(self, "after_job", _selector(kind, "after_job", self.after_job))
        if isinstance(self, OfJob):
            object.__setattr__(self, "job", _selector(kind, "job", self.job))
        if self.when is not None and not callable(self.when):
            raise TypeError(f"{kind}(when={self.when!r}): expected a function that takes the instance")

    def __repr__(self) -> str:
        own = [(field.name, getattr(self, field.name)) for field in fields(self) if field.name not in _WHEN]
        times = [
            (field.name, getattr(self, field.name))
            for field in fields(self)
            if field.name in _WHEN and getattr(self, field.name) != field.default
        ]
        words = [
            f"{name}={json.dumps(value, ensure_ascii=False)}" if isinstance(value, str) else f"{name}={value!r}"
            for name, value in own + times
        ]
        return f"{type(self).__name__}({', '.join(words)})"

    @property
    def jobs(self) -> list[int | str]:
        """The numbers, ids and names of the jobs that the fault depends on."""
        return [job for job in (self.after_job, getattr(self, "job", None)) if isinstance(job, (int, str))]

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return False

    def validate(self, flux: Instance) -> None:
        """Raise an error if the fault is impossible in this instance. This must have no effect."""
        if self.needs_embedded:
            # The plugin's connections are spared already, so the request changes nothing.
            self.ask_embedded(flux, SPARE)

    def is_ready(self, flux: Instance) -> bool:
        """Whether the fault can happen now. Otherwise, it happens as soon as it can."""
        del flux
        return True

    @property
    def is_last(self) -> bool:
        """Whether the fault ends the instance, so that no other fault can follow."""
        return False

    def begin(self, flux: Instance) -> None:
        """Cause the fault."""
        raise NotImplementedError

    def ask_embedded(self, flux: Instance, topic: str, payload: dict[str, Any] | None = None) -> None:
        """Send a request that only embedded brokers know."""
        try:
            flux.rpc(topic, payload)
        except FluxError as error:
            if error.errnum != errno.ENOSYS:
                raise
            text = f'{self!r} needs embedded brokers: start the instance with broker="embedded"'
            raise FluxError(errno.ENOSYS, text) from None

    def end(self, flux: Instance) -> None:
        """End the fault and repair its damage, for example start a killed broker again."""

    @property
    def effect(self) -> object:
        """A value that is equal for two faults with the same effect, whatever their times are."""
        return type(self), [getattr(self, field.name) for field in fields(self) if field.name not in _WHEN]

    def outlast(self, flux: Instance) -> None:
        """Called if another fault with the same effect has ended, and this one still lasts."""

    def is_undone(self, flux: Instance) -> bool:
        """Whether the code under test may have repaired the damage of an equal fault that still lasts."""
        del flux
        return True


@dataclass(frozen=True, kw_only=True, repr=False)
class Lasting(Fault):
    """A fault that ends after the delay ``lasts``, or never if that is None."""

    lasts: Delay | None = "1h"


@dataclass(frozen=True, kw_only=True, repr=False)
class OfJob(Fault):
    """A fault of one job. It waits until the job has started; if the job has already finished, it does not happen.

    ``job`` is a Job, a job id, a job name, or the job's number in the order of submission, counting from 1. A name
    selects the oldest unfinished job of that name.
    """

    job: JobSelector

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return True

    def can_hit(self, job: KnownJob) -> bool:
        """Whether the fault can happen to the job now. Raises TooLate if it never will."""
        if job.state > RUN:
            raise TooLate(FINISHED)
        return job.has_started

    @property
    def job_id(self) -> int:
        """The id of the job. The plan replaces ``job`` by the id before it calls :meth:`begin`."""
        assert isinstance(self.job, int)
        return self.job

    def begin(self, flux: Instance) -> None:
        """Cause the fault. Raises TooLate if the job has started or finished since its last event."""
        try:
            self.hit(flux, self.job_id)
        except FluxError as error:
            for words, reason in _TOO_LATE.items():
                if words in str(error):
                    raise TooLate(reason) from None
            raise

    def hit(self, flux: Instance, job_id: int) -> None:
        """Let this fault happen to a job."""
        raise NotImplementedError
