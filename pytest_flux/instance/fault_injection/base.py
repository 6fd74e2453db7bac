"""The base classes of faults. The repr of a fault is the call that creates it: ``drain(rank=2, at="3m")``."""

from __future__ import annotations

import errno
import json
from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from typing import TYPE_CHECKING, Any, ClassVar

from pytest_flux.client.control_connection import SPARE
from pytest_flux.client.hints import EMBEDDED_MARKER
from pytest_flux.clock.clock import Delay, seconds_of
from pytest_flux.instance.fault_injection.target import Condition, Instance, Settings
from pytest_flux.instance.history.sources import has_exited
from pytest_flux.instance.job_selector import TAKE_STEP, IdOfJob, job_selector
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import RUN

if TYPE_CHECKING:
    from typing import Self

    from pytest_flux.client import Flux
    from pytest_flux.client.jobs import HasId
    from pytest_flux.instance.fault_injection.known_jobs import KnownJob
    from pytest_flux.instance.job import Job

    JobSelector = int | str | HasId

REASON = "a bad day"
"""The reason that Flux shows for drained nodes and stopped queues. It distinguishes them from the test's own."""

_WHEN = ("at", "after_job", "after", "when", "lasts")
"""The fields that all faults have. They are shown last, and only if they are not the default."""

FINISHED, STARTED = "the job had already finished", "the job had already started"
_TOO_LATE = {
    **dict.fromkeys(("is inactive", "is not running", "unknown job", "No such file"), FINISHED),
    "resources are allocated": STARTED,
}
"""Words in Flux's errors for requests that come too late, and what we tell the user."""


class TooLate(Exception):
    """The job has left the states in which the fault can happen."""


class ImpossibleFault(ValueError, PytestFluxError):
    """A fault names a rank, host, queue or signal that does not exist."""

    __module__ = "pytest_flux.faults"


def as_text(delay: Delay) -> str:
    """Format a delay without loss, for example as "3m"."""
    seconds = seconds_of(delay)
    for unit, length in (("h", 3600), ("m", 60), ("s", 1)):
        if seconds and seconds % length == 0:
            return f"{seconds / length:.0f}{unit}"
    return f"{seconds:g}s" if seconds == float(f"{seconds:g}") else f"{seconds!r}s"


@dataclass(frozen=True, kw_only=True, repr=False)
class Fault:
    """Base class of faults. A fault happens immediately, or as soon as all of the following that are given allow it.

    ``at`` is a delay, counted from the first use of ``flux_instance.faults``. ``after_job`` is a job that must have
    started: a Job, an id, a name or a number. ``when`` is a function that takes the instance and must return a true
    value. It is called after each event in the instance, which on a virtual clock includes the events of steps,
    and the start of a wait in a stand-in or ``sleep``. Neither passing time nor a change in the code under test alone
    triggers it.

    ``after`` is a delay that counts from the start of the selected ``step``, or else of the ``job``, or else of
    ``after_job``. If that step or ``job`` finishes first, the fault is missed; ``after_job`` may have finished.
    """

    at: Delay | None = None
    after_job: JobSelector | None = None
    after: Delay | None = None
    when: Condition | None = None

    needs_embedded: ClassVar[bool] = False
    is_default: ClassVar[bool] = True
    """Whether ``bad_days()`` generates this kind unless it is given a list of kinds."""

    def __new__(cls, *_arguments: object, **keywords: object) -> Self:
        """Explain a misplaced ``step``, which ``__init__`` would only call unexpected."""
        if "step" in keywords and not issubclass(cls, OfStep):
            call = f"{cls.__name__}(step={keywords['step']!r})"
            raise TypeError(f"{call}: this fault cannot select a step; pass step= to {TAKE_STEP}")
        return super().__new__(cls)

    def __post_init__(self) -> None:
        for name in ("at", "after", "by", "lasts"):
            if (delay := getattr(self, name, None)) is not None:
                object.__setattr__(self, name, as_text(delay))
        kind = type(self).__name__
        for name in ("after_job", "job", "step"):
            is_required = name == "job" and isinstance(self, OfJob) and getattr(self, "step", None) is None
            if (job := getattr(self, name, None)) is not None or is_required:
                object.__setattr__(self, name, job_selector(kind, name, job))
        if self.when is not None and not callable(self.when):
            raise TypeError(f"{kind}(when={self.when!r}): expected a function that takes the instance")
        if self.after is not None and not self.needs_journal:
            raise TypeError(
                f"{kind}(after={self.after!r}): there is no job from whose start the delay could count; add "
                "after_job=, or use at= for a time since the start of the test"
            )

    def __repr__(self) -> str:
        own = [(field.name, getattr(self, field.name)) for field in fields(self) if field.name not in _WHEN]
        own = [(name, value) for name, value in own if value is not None]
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
    def needs_journal(self) -> bool:
        """Whether the fault depends on a job or a step."""
        return bool(self.jobs) or getattr(self, "step", None) is not None

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return False

    def dooms(self, job: KnownJob) -> bool:
        """Whether this job or step cannot succeed once the fault has hit it."""
        return self.is_fatal

    def needs_embedded_for(self, settings: Settings) -> bool:
        """Whether only embedded brokers can have this fault in an instance with these settings."""
        return self.needs_embedded

    def validate(self, flux: Instance) -> None:
        """Raise ValueError or FluxError if the fault is impossible in this instance. This must have no effect."""
        if self.needs_embedded_for(flux.settings):
            # The plugin's connections are spared already, so the request changes nothing.
            self.ask_embedded(flux, SPARE)

    def can_hit(self, job: KnownJob) -> bool:
        """Whether a fault that names a ``job`` can happen to it now. Raises TooLate if it never will."""
        if job.state > RUN:
            raise TooLate(FINISHED)
        return job.has_started

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Return the copy of this fault that begins and ends, with its job or nodes resolved.

        ``others``, here and below, are such copies of the faults of this kind that still last.
        """
        return self

    def describe_target(self, flux: Instance) -> str:
        """Describe the fault's target for the history, if the call does not show it."""
        return ""

    @property
    def is_last(self) -> bool:
        """Whether the fault ends the instance, so that no other fault can follow."""
        return False

    def begin(self, flux: Instance) -> None:
        """Cause the fault."""
        raise NotImplementedError

    def wait_until_visible(self, flux: Instance, deadline: float) -> None:
        """Wait until Flux shows the effect of :meth:`begin`. ``deadline`` is a real, monotonic time."""

    def ask_embedded(self, flux: Instance, topic: str, payload: dict[str, Any] | None = None) -> None:
        """Send a request that only embedded brokers know."""
        try:
            flux.rpc(topic, payload)
        except FluxError as error:
            if error.errnum != errno.ENOSYS:
                raise
            text = f'{self!r} needs embedded brokers: start the instance with broker="embedded"'
            raise FluxError(errno.ENOSYS, f"{text}. {EMBEDDED_MARKER}") from None

    def end(self, flux: Instance, others: Sequence[Self]) -> None:
        """Repair the damage of this fault, but not that of ``others``, and keep what the test itself has changed."""

    def is_redundant(self, flux: Instance, others: Sequence[Self]) -> bool:
        """Whether :meth:`begin` must be skipped, because one of ``others`` has the same effect."""
        return False


@dataclass(frozen=True, kw_only=True, repr=False)
class Lasting(Fault):
    """A fault that ends after the delay ``lasts``, or never if that is None."""

    lasts: Delay | None = "1h"

    needs_jobs: ClassVar[bool] = True
    """False for a kind that also affects clients while the instance has no jobs."""

    def has_survived(self, flux: Instance) -> bool:
        """Whether a restarted instance has found the effect in its saved state. Otherwise the fault is over."""
        return False


@dataclass(frozen=True, kw_only=True, repr=False)
class OfJob(Fault):
    """A fault of one job. It waits until the job has started; if the job has already finished, it does not happen.

    ``job`` is a Job, a job id, a job name, or the job's number in the order of submission, counting from 1. A name
    selects the oldest unfinished job of that name.
    """

    job: JobSelector

    ends_job: ClassVar[bool] = True
    """False for a kind that delays a job before it starts."""

    @property
    def is_fatal(self) -> bool:
        """Whether a job that this fault has hit cannot succeed."""
        return self.ends_job

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Replace ``job`` by the id."""
        assert job_id is not None
        return replace(self, job=job_id)

    @property
    def job_id(self) -> int:
        """The id of the job, after :meth:`aim`."""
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


@dataclass(frozen=True, kw_only=True, repr=False)
class OfStep(Fault):
    """A fault that can select a step: a job inside a batch job or allocation.

    ``step`` takes the same values as ``job``. Its number counts the steps of all jobs in the order of submission, and
    a name also selects a step inside another step. With both keywords, only the steps of ``job`` count. Before
    :meth:`aim`, the plan replaces it by the step's Job.
    """

    step: JobSelector | None = None

    @property
    def jobs(self) -> list[int | str]:
        """Those of ``Fault.jobs``, and the outermost job around a step that is given as a Job."""
        if not isinstance(self.step, IdOfJob):
            return super().jobs
        outermost: Any = self.step.job
        while outermost._enclosing is not None:
            outermost = outermost._enclosing
        return [*super().jobs, job_selector(type(self).__name__, "job", outermost)]


@dataclass(frozen=True, kw_only=True, repr=False)
class OfJobOrStep(OfStep, OfJob):
    """A fault that ends a job or a step."""

    job: JobSelector | None = None  # type: ignore[assignment] # the step takes its place

    def __post_init__(self) -> None:
        if self.job is None and self.step is None:
            raise TypeError(f"{type(self).__name__}(): expected job=, step= or both")
        super().__post_init__()

    def aim(self, flux: Instance, job_id: int | None, others: Sequence[Self]) -> Self:
        """Replace ``job`` by the id, unless the fault has a step."""
        if self.step is not None:
            return self
        return super().aim(flux, job_id, others)

    @property
    def job_id(self) -> int:
        """The id of the job or step in its own instance, once the fault is aimed."""
        return int(self.step) if isinstance(self.step, IdOfJob) else super().job_id

    def connect(self, flux: Instance) -> Flux:
        """The connection to that instance."""
        if not isinstance(self.step, IdOfJob):
            return flux.client
        step: Job = self.step.job
        return step._source.connect()

    def begin(self, flux: Instance) -> None:
        """Cause the fault. Raises TooLate if the job has finished, or the instance of the step has exited."""
        try:
            super().begin(flux)
        except OSError as error:
            if self.step is not None and has_exited(error):
                raise TooLate(FINISHED) from None
            raise
