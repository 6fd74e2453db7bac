"""Measure the progress of an instance's jobs, on any engine, without disturbing the test."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.control_connection import connect
from pytest_flux.client.story import clock_state
from pytest_flux.client.uri import local_uri
from pytest_flux.clock.holds import Hold
from pytest_flux.plugin.features.causes.clock import driver_of
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.flux_instance import FluxInstance

_TIMEOUT = 2.0
_MOST_JOBS = 100

_JUMPING = 2.0
"""A clock that is this many times as fast as real time is jumping, and not just running beside a hold."""


class Progress(NamedTuple):
    """The result of one look at an instance."""

    jobs: object
    """A value that changes when a job is submitted or changes state, also in a nested instance."""
    now: float = 0.0
    """The virtual time, if there is a virtual clock."""
    woken: float = 0.0
    """When a process in a job of the test last reached the end of a wait."""
    due: float = math.inf
    """The next event of such a job."""
    holders: tuple[int, ...] = ()
    """The processes that hold the clock."""

    def has_advanced(self, before: Progress, elapsed: float, left: float) -> bool:
        """Whether the clock has reached or approached a job's event in the ``elapsed`` real seconds since ``before``.

        Beside a job that hangs, time runs towards the job's limit at real speed. So a clock that is this slow counts
        only if it will arrive within the real seconds that are ``left``.
        """
        speed = (self.now - before.now) / elapsed
        is_approaching = self.due < math.inf and (speed > _JUMPING or self.now + speed * left >= self.due)
        return speed > 0 and (self.woken > before.now or is_approaching)


def open_connection(instance: FluxInstance) -> Flux:
    """Connect separately, because the test may use or close the instance's own connections. Raises OSError."""
    uri = instance.uri
    if 0 in instance.lifecycle.run.ends.suspended or (uri.startswith("local://") and not _is_served(uri)):
        raise ConnectionError("rank 0 is suspended or has exited")
    return connect(uri, _TIMEOUT, is_observer=True)


def own_jobs(instance: FluxInstance) -> dict[str, Any]:
    """A constraint (RFC 31) that excludes the other users of a real cluster."""
    return {"userid": [os.getuid()]} if instance.lifecycle.history.is_foreign else {"and": []}


def measure(instance: FluxInstance) -> Progress | None:
    """Look at an instance. Return None if it does not respond, or runs no jobs."""
    # The test may break or stop the instance at any moment.
    with suppress(Exception), open_connection(instance) as flux:
        # Only embedded brokers have the clock service.
        with suppress(FluxError):
            # Do not ask job-list here: clock/driving/stalls.py would take that for the polls of a stuck program.
            clock = clock_state(flux)
            times = clock["job_times"]
            # This process is ahead of the instance while it has a lease.
            now = times["now"] if (driver := driver_of(flux.uri)) is None else driver.now / 1e6
            holders = tuple(Hold(*each).pid for each in clock["holds"])
            return Progress(clock["job_events"], now, times["woken"], times["due"] or math.inf, holders)
        return Progress(list(_latest_changes(flux, own_jobs(instance))))
    return None


def _latest_changes(flux: Flux, constraint: dict[str, Any]) -> Iterator[object]:
    """The head of each of job-list's lists, which has the next jobs to start, or the latest to start or finish."""
    # Flux responds with an error if the user has no jobs.
    with suppress(FluxError):
        yield flux.jobs.last()
    for states, count in (("pending", _MOST_JOBS), ("running", _MOST_JOBS), ("inactive", 1)):
        selected = {"and": [constraint, {"states": [states]}]}
        for job in flux.jobs.list(["state", "annotations"], constraint=selected, max_entries=count):
            yield job["id"], job["state"]
            if states == "running" and (uri := job.get("annotations", {}).get("user", {}).get("uri")):
                yield from _nested_changes(uri, constraint)


def _nested_changes(uri: str, constraint: dict[str, Any]) -> Iterator[object]:
    with suppress(OSError, ValueError):
        if _is_served(local_uri(uri)):
            with connect(local_uri(uri), _TIMEOUT, is_observer=True) as nested:
                yield from _latest_changes(nested, constraint)


def _is_served(uri: str) -> bool:
    return is_served(uri.removeprefix("local://"))
