"""Tell the jobs from before a stand-in's creation from those after it.

Neither ids nor times can do that alone: each rank generates its own ids, and a virtual clock may stand still.
"""

from __future__ import annotations

import errno
import math
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client import waiting
from pytest_flux.client.handle import instance_time
from pytest_flux.client.own_requests import own_requests
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import CLEANUP
from pytest_flux.system.unpatched import time

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.job_history import History

_TIMEOUT = 2.0
# Event logs round their timestamps.
_TOLERANCE = 0.001


class Moment(NamedTuple):
    """The time of an instance, and the ids of earlier jobs. These include all that had not finished by then."""

    time: float
    earlier_jobs: frozenset[int] = frozenset()

    def precedes(self, end: float, *, is_earlier: bool) -> bool:
        """Whether a job has finished after this moment."""
        return end > self.time - _TOLERANCE if is_earlier else end > self.time + _TOLERANCE

    def after_restart(self, highest_jobid: float) -> Moment:
        """Forget the ids that the new brokers may give to other jobs."""
        return self._replace(earlier_jobs=frozenset(each for each in self.earlier_jobs if each <= highest_jobid))


def find_moment(history: History, *, may_respond: bool, has_clock: bool) -> Moment:
    """Ask the instance. If it does not respond, no job counts as earlier, so that none runs the real program."""
    if may_respond:
        with waiting.real_time, own_requests(), suppress(OSError), history.answering_within(_TIMEOUT):
            flux = history.connect()
            return Moment(instance_time(flux), _list_earlier_jobs(flux))
    return Moment(math.inf if has_clock else time.time())


def _list_earlier_jobs(flux: Flux) -> frozenset[int]:
    try:
        # Otherwise pedantic mode would take this for a poll, and end a race. flux-core ignores the key.
        jobs = flux.rpc("job-manager.list", {"max_entries": 0, "keep_delays": True}, nodeid=0).get()["jobs"]
    except FluxError as error:
        if error.errnum != errno.EPERM:
            raise
        # We are a guest of a real cluster. Its job list may still lack the latest job.
        return frozenset(flux.jobs.last("[:]"))
    return frozenset(job["id"] for job in jobs if job["state"] < CLEANUP)
