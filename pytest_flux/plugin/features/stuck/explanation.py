"""Describe the jobs and the clock of an instance whose test is stuck."""

from __future__ import annotations

import errno
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from textwrap import indent
from typing import TYPE_CHECKING, Any

from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.story import tell
from pytest_flux.findings.text import shorten
from pytest_flux.plugin.features.causes.clock import span, state_of
from pytest_flux.plugin.features.stuck.progress import open_connection, own_jobs
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.job_state import INACTIVE, result_name, state_name
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.instance.flux_instance import FluxInstance

_MOST_JOBS = 1000
_MOST_STORIES = 2
"""The number of jobs that are described for each state or result."""
_JOB_TIMES = ("t_submit", "t_run", "t_cleanup", "t_inactive")


@own_requests()
def describe(instance: FluxInstance, *, is_verbose: bool) -> list[str]:
    """Return paragraphs about an instance."""
    try:
        with open_connection(instance) as flux:
            jobs = _list_jobs(instance, flux)
            # The clock has its own paragraphs.
            stories = [f"job {f58(job['id'])}: {tell(flux, job['id'], job, clock='none')}" for job in _examples(jobs)]
    except Exception as error:  # noqa: BLE001 - the test may have broken the instance in any way
        if isinstance(error, FluxError) and error.errnum == errno.ENOSYS:
            return ["the instance has no job services"]
        return [f"the instance does not respond: {error}"]
    stories = [shorten(each, is_verbose=is_verbose) for each in stories]
    summary = ", ".join(f"{count} {status}" for status, count in Counter(map(_status, jobs)).items()) or "none"
    if len(jobs) == _MOST_JOBS:
        summary += ", and more"
    facts = [f"jobs: {summary}", *(indent(each, "  ") for each in stories)]
    return [*facts, *_describe_clock(state_of(instance), jobs)]


def keeps_failing(instance: FluxInstance, count: int) -> bool:
    """Whether the last ``count`` jobs that have finished have all failed or timed out."""
    # The test may break or stop the instance at any moment.
    with suppress(Exception), open_connection(instance) as flux:
        # job-list puts the latest of the finished jobs first.
        latest = [_status(job) for job in _list_jobs(instance, flux) if job["state"] == INACTIVE][:count]
        return len(latest) == count and set(latest) <= {"FAILED", "TIMEOUT"}
    return False


def _list_jobs(instance: FluxInstance, flux: Flux) -> list[dict[str, Any]]:
    jobs = flux.jobs.list(constraint=own_jobs(instance), max_entries=_MOST_JOBS)
    is_new = instance.lifecycle.history.is_new
    return [
        job
        for job in jobs
        if job["userid"] not in SIMULATED_USERIDS and (job["state"] != INACTIVE or is_new(job["id"], job["t_submit"]))
    ]


def _status(job: dict[str, Any]) -> str:
    return result_name(job["result"]) if job["state"] == INACTIVE else state_name(job["state"])


def _examples(jobs: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    seen: Counter[str] = Counter()
    for job in jobs:
        seen[_status(job)] += 1
        if seen[_status(job)] <= _MOST_STORIES:
            yield job


def _describe_clock(clock: dict[str, Any], jobs: list[dict[str, Any]]) -> Iterator[str]:
    if not clock:
        return
    now, times = clock["now"], [job[name] for job in jobs for name in _JOB_TIMES if job.get(name)]
    moved = f"has moved {span(now - max(times))} since the last change of a job; " if times else ""
    due = "nothing more is due" if clock["next"] is None else f"the next event is due in {span(clock['next'] - now)}"
    yield f"virtual time: {moved}{due}"
    yield f"holds: {clock['text'] or 'none'}"
