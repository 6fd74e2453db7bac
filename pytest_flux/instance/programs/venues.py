"""Find the instance in which a stand-in process runs, which need not be the one that has created the stand-in."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.environment import clock_socket
from pytest_flux.instance import peers
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.programs.origin import Origin, Origins

if TYPE_CHECKING:
    from pytest_flux.instance.broker_run import BrokerRun
    from pytest_flux.instance.job import Job
    from pytest_flux.instance.programs.server import Request


class Venue:
    """What a stand-in knows about one run of an instance. Job ids and sockets mean something else in any other."""

    def __init__(self, run: BrokerRun, find_job: Callable[[int], Job]) -> None:
        self.run = run
        self.find_job = find_job
        self.origins = Origins(run.uri, run.rundir, run.timeout)

    @property
    def clock(self) -> str:
        """The socket of the virtual clock; empty if there is none."""
        return "" if self.run.is_over else self.run.variables().get(clock_socket.VARIABLE, "")

    def innermost_job(self, origin: Origin) -> Job | None:
        """None for a process outside all jobs."""
        if not origin.jobs:
            return None
        job = self.find_job(origin.jobs[0])
        for jobid in origin.jobs[1:]:
            job = job._inner(jobid)
        return job


class Venues:
    """The venues of one stand-in, which was created in ``run``. Not thread-safe."""

    def __init__(self, run: BrokerRun, find_job: Callable[[int], Job]) -> None:
        self._own = Venue(run, find_job)
        self._others: dict[BrokerRun, Venue] = {}
        # Ask now, because the test may suspend or kill rank 0 before the first launch.
        run.variables()

    def find(self, run: BrokerRun, request: Request) -> tuple[Venue, Origin]:
        """Return the venue and the origin of a process. ``run`` is the present one of the stand-in's own instance."""
        # A job that has waited during a restart may start before start() has returned.
        if run is not self._own.run and run.is_running:
            self._own = Venue(run, self._own.find_job)
        for venue in self._running():
            if venue.origins.has_address(request.env):
                return venue, venue.origins.find(request.env, request.pid)
        # The process has cleared its environment, or runs in an instance that the tested code has started.
        origin = Origin()
        for venue in self._running():
            origin = venue.origins.find(request.env, request.pid)
            if origin.jobs:
                return venue, origin
        return self._own, origin

    def _running(self) -> Iterator[Venue]:
        # While its instance is stopped, the test may still run ``Program.path``.
        if not self._own.run.is_over:
            yield self._own
        for lifecycle, instance in peers.running().items():
            # Another thread may be stopping the instance.
            with suppress(OSError, InstanceError):
                run = lifecycle.run
                if run is not self._own.run and lifecycle.may_respond:
                    if run not in self._others:
                        self._others[run] = Venue(run, instance.job)
                    yield self._others[run]
