"""Notice that the jobs of a fixture are no longer as it has left them.

Jobs start and finish by themselves, so a new state proves nothing, unless the baseline rules it out.

So we miss a job that a test has killed with a signal, which seems to have failed by itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import PENDING, URGENCY_HOLD

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.plugin.instances.sharing.state import Facts


def find_lost_jobs(
    client: Flux, active: list[dict[str, Any]], before: Facts, now: Facts
) -> Iterator[tuple[int, str]]:
    """Yield the id of each such job, and what was done to it. The jobs in ``active`` were active before the test."""
    for jobid in sorted(set(before.inactive).difference(now.inactive)):
        yield jobid, "purged"
    for old in (job for job in active if job["state"] & PENDING):
        jobid, is_held = old["id"], old["urgency"] == URGENCY_HOLD
        new = now.jobs.get(jobid)
        if new is not None and new["state"] & PENDING:
            if new["urgency"] != old["urgency"]:
                yield jobid, "released" if is_held else "given another urgency"
        elif is_held or _has_passed_obstacle(client, jobid, before):
            yield jobid, "released"


def _has_passed_obstacle(client: Flux, jobid: int, before: Facts) -> bool:
    """Whether a job has started in a queue that was stopped, or on a rank that was drained."""
    stopped = {name for name, queue in before.queues.items() if not queue.get("start", True)}
    # The job may have been purged.
    with suppress(FluxError):
        if (stopped or before.drains) and "ranks" in (job := client.jobs.get(jobid, ["queue", "ranks"])):
            is_drained = any(str(rank) in before.drains for rank in decode_idset(job["ranks"]))
            return is_drained or job.get("queue", "") in stopped
    return False
