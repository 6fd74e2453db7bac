"""Remove inactive jobs, on request or because of configured limits (flux-core's purge.c)."""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.duration import parse_duration
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import encode_json

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.router import Router
    from pytest_flux.embedded.broker.core.service import Request
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.store import Batch
    from pytest_flux.reactor.reactor import Reactor

UNLIMITED = -1
_BATCH_MAX = 100
_PERIOD = 2.0
"""Seconds between two checks of the limits. flux-core checks at every heartbeat."""


class Purge:
    """Removes inactive jobs, oldest first.

    If the job with the highest id is removed, ``save`` is called, which writes this id to the checkpoint.
    """

    def __init__(
        self, reactor: Reactor, router: Router, table: JobTable, batch: Batch, save: Callable[[], None]
    ) -> None:
        self._reactor = reactor
        self._router = router
        self._table = table
        self._batch = batch
        self._save = save
        self._age_limit: float = UNLIMITED
        self._num_limit = UNLIMITED
        self._is_armed = False
        # Called with the ids of jobs while they are still in the KVS.
        self.before_removal: Callable[[list[int]], None] = lambda _: None

    def configure(self, config: dict[str, Any]) -> None:
        """Apply the limits in ``[job-manager]`` from a configuration that was checked."""
        table = config.get("job-manager") or {}
        age = table.get("inactive-age-limit")
        self._age_limit = UNLIMITED if age is None else parse_duration(age)
        self._num_limit = table.get("inactive-num-limit", UNLIMITED)
        self._arm()

    def _arm(self) -> None:
        if not self._is_armed and (self._age_limit != UNLIMITED or self._num_limit != UNLIMITED):
            self._is_armed = True
            self._reactor.clock.call_every(_PERIOD, self._look)

    def _look(self) -> None:
        jobs = self._eligible(self._age_limit, self._num_limit, _BATCH_MAX)
        self.remove(jobs)
        if len(jobs) == _BATCH_MAX:
            # flux-core purges only one batch at each heartbeat. Here, more jobs may end between two heartbeats, so
            # purge the next batch in the next round of the reactor.
            self._reactor.call_soon(self._look)

    def _eligible(self, age_limit: float, num_limit: int, batch: int) -> list[Job]:
        now = self._reactor.clock.time()
        jobs: list[Job] = []
        left = len(self._table.inactive)
        for job in self._table.inactive.values():
            too_old = age_limit != UNLIMITED and now - job.t_inactive > age_limit
            too_many = num_limit != UNLIMITED and left > num_limit
            if len(jobs) == batch or not (too_old or too_many):
                break
            jobs.append(job)
            left -= 1
        return jobs

    def remove(self, jobs: list[Job]) -> None:
        """Remove inactive jobs, also from the KVS."""
        if jobs:
            self.before_removal([job.id for job in jobs])
        for job in jobs:
            self._table.forget(job)
            self._batch.forget(job.id)
            if job.id == self._table.max_jobid:
                self._save()
        if jobs:
            self._router.publish("job-purge-inactive", encode_json({"jobs": [job.id for job in jobs]}))

    def request(self, request: Request) -> None:
        """Answer ``{age_limit, num_limit, batch, force}`` with ``{count}``. Remove jobs only with ``force``."""
        age_limit, num_limit = request.field("age_limit", float), request.field("num_limit", int)
        batch, force = request.field("batch", int), request.field("force", bool)
        if age_limit != UNLIMITED and age_limit < 0:
            raise FluxError(errno.EINVAL, "if set, age limit must be >= 0")
        if num_limit != UNLIMITED and num_limit < 0:
            raise FluxError(errno.EINVAL, "if set, num limit must be >= 0")
        if not 1 <= batch <= _BATCH_MAX:
            raise FluxError(errno.EINVAL, f"batch must be >= 1 and <= {_BATCH_MAX}")
        jobs = self._eligible(age_limit, num_limit, batch if force else -1)
        self._answer(request, jobs, force=force)

    def request_id(self, request: Request) -> None:
        """Answer ``{id, force}`` with ``{count: 1}``. As in flux-core, ``force`` is a number in this request."""
        job_id, force = request.field("id", int), bool(request.field("force", int))
        job = self._table.inactive.get(job_id)
        if job is None:
            if job_id in self._table.active:
                raise FluxError(errno.EINVAL, "cannot purge active job")
            raise FluxError(errno.ENOENT, "id not found")
        self._answer(request, [job], force=force)

    def _answer(self, request: Request, jobs: list[Job], *, force: bool) -> None:
        answer = {"count": len(jobs)}
        if not force or not jobs:
            request.respond(answer)
            return
        self.remove(jobs)

        def committed(errnum: int) -> None:
            if errnum:
                request.error(errnum)
            else:
                request.respond(answer)

        self._batch.afterwards(committed)
