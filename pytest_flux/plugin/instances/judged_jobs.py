"""If several tests share a history of jobs, let each finished job and rejection count for only one of them."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import pytest

from pytest_flux.client import waiting
from pytest_flux.instance.all_jobs import active_states
from pytest_flux.instance.errors import InstanceError
from pytest_flux.instance.history.details import read_details
from pytest_flux.instance.job_history import History, Judged
from pytest_flux.plugin.verdict import filters
from pytest_flux.protocol.job_state import CLEANUP, INACTIVE

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_TIMEOUT = 10.0
_JUDGED = pytest.StashKey[dict[History, Judged]]()


def note(item: pytest.Item, instance: FluxInstance) -> None:
    """A job that finishes after this moment counts for the next test, so that no failure is lost between two."""
    lifecycle = instance.lifecycle
    history = lifecycle.history
    errors = filters.errors_of_any_test(item.session)
    is_needed = filters.has_a_cause(errors) or "stand-in-bypassed" in errors or lifecycle.injected.programs
    if not is_needed or not lifecycle.is_running or lifecycle.is_suspended:
        return
    judged, restarts = item.stash.setdefault(_JUDGED, {}), lifecycle.run.leader_restarts
    if lifecycle.pid is not None and not lifecycle.is_leader_alive():
        judged[history] = Judged(leader_restarts=restarts, has_exited=True)
        return
    # `flux run` returns while its job is in CLEANUP, but filters see a failure only afterwards.
    finished = INACTIVE if "job-failed" in filters.errors_of(item) else CLEANUP
    # After an error, the next test examines these jobs as well, or says that it cannot.
    with waiting.real_time, suppress(OSError, InstanceError), history.answering_within(_TIMEOUT):
        jobs = instance._new_jobs
        states = active_states(history.connect(), jobs)
        ids = frozenset(job.id for job in jobs if states.get(job.id, INACTIVE) >= finished)
        rejections, unseen = len(history.rejections() or ()), set(history.judged.unseen)
        exempted = filters.set_by_markers(item)
        if "job-failed" not in exempted:
            new = read_details([job for job in jobs if job.id in ids and job.id not in history.judged.jobs])
            if any(details.result is not None and details.result.status == "FAILED" for _, details in new):
                unseen.add("job-failed")
        if "rejected-submission" not in exempted and rejections > history.judged.rejections:
            unseen.add("rejected-submission")
        judged[history] = Judged(ids, rejections, restarts, unseen=frozenset(unseen) - filters.errors_of(item))


def apply(item: pytest.Item) -> None:
    """Leave the noted jobs out of later searches. Call this after any retries, which must still see them."""
    judged = item.stash.get(_JUDGED, {})
    while judged:
        history, history_judged = judged.popitem()
        history.judged = history_judged
