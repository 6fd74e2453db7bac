"""The interfaces between the job manager and its schedulers. Only type checkers import this module."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol

from pytest_flux.embedded.broker.jobs.job import Job
from pytest_flux.embedded.broker.jobs.resource_pool import ResourcePool
from pytest_flux.protocol.resource_set import ResourceSet


class AnyScheduler(Protocol):
    """The interface to a scheduler: the built-in one, or a module of the user."""

    @property
    def is_online(self) -> bool:
        """Whether the scheduler can schedule jobs."""

    @property
    def pending(self) -> int:
        """How many of the waiting jobs the scheduler is considering at the moment."""

    def __len__(self) -> int:
        """The number of waiting jobs."""

    def __iter__(self) -> Iterator[Job]:
        """The waiting jobs, in the order in which they are considered."""

    def add(self, job: Job) -> None:
        """Add a job that waits for resources."""

    def remove(self, job: Job) -> None:
        """Remove a job that no longer waits."""

    def free(self, job: Job) -> None:
        """Return the resources of a job to the scheduler."""

    def release(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Return some of a job's resources to the scheduler. ``final`` means that the job keeps none."""

    def schedule(self) -> None:
        """Allocate resources to waiting jobs, or ask the user's scheduler module to do this."""


class BuiltinScheduler(AnyScheduler, Protocol):
    """A scheduler that runs inside the broker: sched-simple, or the imitation of Fluxion."""

    knows_parts: bool
    """Whether the scheduler can restore a job that has released only some of its nodes."""

    @property
    def pool(self) -> ResourcePool | None:
        """The resources, or None while the scheduler is offline."""

    def go_online(self, pool: ResourcePool) -> None:
        """Use these resources. The caller then restores the running jobs."""

    def go_offline(self) -> None:
        """Forget the resources and the running jobs."""

    def restore(self, job: Job) -> None:
        """Record a job that was already running when the scheduler was loaded. Raises ProtocolError."""

    def update_expiration(self, job: Job, expiration: float) -> None:
        """Apply a new end time of a running job."""

    def check(self, jobspec: dict[str, Any]) -> None:
        """Raise an exception if the job could not run even in an idle instance."""


class Granted(Protocol):
    """The resources that a built-in scheduler has chosen for a job."""

    def encode(self) -> dict[str, Any]:
        """Return the job's R (RFC 20)."""

    def annotations(self) -> dict[str, Any]:
        """Return the annotations that replace those of the waiting job."""
