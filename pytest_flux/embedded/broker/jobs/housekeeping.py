"""Housekeeping: run a program on the nodes of a job before other jobs get them (flux-core's housekeeping.c).

``[job-manager.housekeeping]`` configures the program. The job ends with its tasks, but its resources stay allocated
while the program is running on its ranks. By default, all resources are released together. ``release-after`` limits
how long finished ranks wait for the others.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.embedded.broker.jobs.node_command import IdleCommand, NodeCommand, command_type, nodes_of
from pytest_flux.protocol.duration import finite, parse_duration
from pytest_flux.protocol.fluid import f58_for
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR, LOG_INFO

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.jobs.job import Job
    from pytest_flux.reactor.clock import Clock, Timer

_NEVER = -1.0

_MANY_NODES, _BATCH_SECONDS = 256, 0.5
"""A release costs as much as the job has nodes left. While there are many, finished nodes are released in batches."""


class Release(Protocol):
    """A function that releases resources after their housekeeping."""

    def __call__(self, job: Job, resources: ResourceSet, *, final: bool) -> None:
        """Release some of a job's resources. ``final`` means that the job keeps none."""


class _Cleaning:
    """The housekeeping after one job."""

    def __init__(self, job: Job, resources: ResourceSet, now: float) -> None:
        self.job = job
        self.name = f58_for(job.id, os.environ)
        self.all = self.resources = resources
        self.command: NodeCommand
        self.begin = now
        self.timer: Timer | None = None
        self.batch: Timer | None = None
        self.is_late = False

    @property
    def pending(self) -> set[int]:
        """The ranks on which the program has not finished."""
        return self.command.active


class Housekeeping:
    """Runs the housekeeping program after each job, and then calls ``release`` with the job's resources.

    ``environ`` returns additional environment variables for the program.
    """

    def __init__(
        self, clock: Clock, router: Router, log: BrokerLog, environ: Callable[[], dict[str, str]], release: Release
    ) -> None:
        self._clock = clock
        self._router = router
        self._log = log
        self._environ = environ
        self._release_resources = release
        self._command: list[str] = []
        self._release_after = _NEVER
        self._running: dict[int, _Cleaning] = {}

    def configure(self, config: dict[str, Any]) -> None:
        """Apply ``[job-manager.housekeeping]`` from a configuration that was checked."""
        table = config.get("job-manager", {}).get("housekeeping")
        self._command = []
        if table is not None:
            self._command = table.get("command") or [config["exec"]["imp"], "run", "housekeeping"]
        after = (table or {}).get("release-after")
        self._release_after = _NEVER if after is None else parse_duration(after)
        if "use-systemd-unit" in (table or {}):
            self._tell(LOG_ERR, "job-manager.housekeeping.use-systemd-unit is deprecated - ignoring")

    @property
    def running(self) -> list[object]:
        """One object for each job whose housekeeping has processes."""
        return [each for each in self._running.values() if not isinstance(each.command, IdleCommand)]

    def start(self, job: Job) -> bool:
        """Start housekeeping for a job that has ended. Return False if there is no program to run."""
        if not self._command or job.R is None:
            return False
        resources, ranks, hosts = nodes_of(job)
        cleaning = self._running[job.id] = _Cleaning(job, resources, self._clock.time())
        variables = {"FLUX_JOB_ID": str(job.id), "FLUX_JOB_USERID": str(job.userid), "FLUX_JOB_RANKS": ranks}
        cleaning.command = command_type(self._command)(
            self._clock,
            self._router,
            self._command,
            {**self._environ(), **variables},
            hosts,
            partial(self._output, cleaning),
            partial(self._finish, cleaning),
        )
        self._tell(LOG_DEBUG, f"{cleaning.name} started")
        cleaning.command.start()
        return True

    def kill(self, signum: int, job_id: int | None, ranks: Iterable[int] | None) -> None:
        """Send a signal to the running programs, optionally only those of one job or on some ranks."""
        chosen = None if ranks is None else frozenset(ranks)
        for cleaning in list(self._running.values()):
            if job_id in (None, cleaning.job.id):
                cleaning.command.kill(signum, chosen)
                if chosen is not None:
                    # The other nodes go on, so the turn of these might never come.
                    cleaning.command.drop_killed()

    def skip(self) -> None:
        """End all housekeeping that is only modelled."""
        for cleaning in list(self._running.values()):
            cleaning.command.skip()

    def unclean(self) -> list[tuple[Job, ResourceSet]]:
        """The jobs that are in housekeeping, with the resources that they have already released."""
        return [(cleaning.job, cleaning.all.without(cleaning.resources)) for cleaning in list(self._running.values())]

    def give_up(self, job: Job) -> None:
        """End housekeeping for a job and release all its nodes, for schedulers that cannot handle partial release."""
        self.kill(signal.SIGTERM, job.id, None)
        cleaning = self._running.pop(job.id)
        where = f"{cleaning.resources.nodelist} (rank {cleaning.resources.ranks}) from {cleaning.name}"
        reason = "scheduler does not support restart with partially released resources"
        self._tell(LOG_ERR, f"{where} will be terminated because {reason}")

    def allocated(self) -> ResourceSet:
        """The resources that housekeeping has not released yet."""
        held = ResourceSet()
        for cleaning in self._running.values():
            held = held.union(cleaning.resources)
        return held

    def stats(self) -> dict[str, Any]:
        """The part of ``job-manager.stats-get`` about housekeeping."""
        running = {
            cleaning.name: {
                "t_start": cleaning.begin,
                "pending": encode_idset(cleaning.pending),
                "allocated": encode_idset(cleaning.resources),
            }
            for cleaning in self._running.values()
        }
        config = {"release-after": finite(self._release_after), "command": " ".join(self._command)}
        return {"running": running, "config": config}

    # -- the program on one rank

    def _output(self, cleaning: _Cleaning, rank: int, stream: str, line: str) -> None:
        self._log_for_rank(cleaning, rank, line, LOG_ERR if stream == "stderr" else LOG_INFO)

    def _finish(self, cleaning: _Cleaning, rank: int, status: int, error: str | None) -> None:
        if error is not None or status:
            signum = os.WTERMSIG(status)
            self._log_for_rank(cleaning, rank, error or (signum and signal.strsignal(signum)) or "nonzero exit code")
        if not cleaning.pending or self._release_after == 0 or cleaning.is_late:
            if len(cleaning.pending) <= _MANY_NODES:
                self._release(cleaning)
            elif cleaning.batch is None:
                cleaning.batch = self._clock.call_later(_BATCH_SECONDS, lambda: self._release(cleaning))
        elif cleaning.timer is None and self._release_after > 0:
            cleaning.timer = self._clock.call_later(self._release_after, lambda: self._expired(cleaning))

    def _expired(self, cleaning: _Cleaning) -> None:
        cleaning.is_late = True
        self._release(cleaning)

    def _release(self, cleaning: _Cleaning) -> None:
        """Release the resources of the ranks on which the program has ended."""
        if cleaning.batch is not None:
            cleaning.batch.cancel()
            cleaning.batch = None
        if cleaning.job.id not in self._running:
            return
        clean = cleaning.resources.without(cleaning.pending)
        cleaning.resources = cleaning.resources.select(cleaning.pending)
        self._release_resources(cleaning.job, clean, final=not cleaning.pending)
        if not cleaning.pending:
            if cleaning.timer is not None:
                cleaning.timer.cancel()
            del self._running[cleaning.job.id]
            self._tell(LOG_DEBUG, f"{cleaning.name} complete")

    def _log_for_rank(self, cleaning: _Cleaning, rank: int, text: str, level: int = LOG_ERR) -> None:
        self._tell(level, f"{cleaning.command.hosts[rank]} (rank {rank}) {cleaning.name}: {text}")

    def _tell(self, level: int, text: str) -> None:
        self._log.write(level, f"housekeeping: {text}", "job-manager")
