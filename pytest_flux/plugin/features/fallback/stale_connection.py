"""Notice a second run whose tested code still submits to the instance of the first, through a handle that it kept.

The test would then look at an instance in which nothing happens, and could pass for that reason.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.plugin.instances import run, users
from pytest_flux.plugin.instances.sharing.reloads import read_loads, request_log

if TYPE_CHECKING:
    import pytest

    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.held import Held
    from pytest_flux.plugin.verdict.phase import Phase

_TIMEOUT = 2.0
_ADVICE = (
    "The test ran again because it needs the embedded broker, and the tested code has probably kept a handle or URI "
    'from its first run. To avoid the first run, use @pytest.mark.flux(broker="embedded").'
)


class StaleConnections:
    """A plugin for the second run. Create it before the first run of ``item`` is torn down."""

    def __init__(self, item: pytest.Item, instances: Iterable[FluxInstance]) -> None:
        self._item = item
        # Other processes also submit to a shared instance.
        self._earlier = [each for each in instances if each.lifecycle.can_be_restored]
        # The submissions to each earlier instance that stays running, at the moment when no fixture holds it.
        self._counts: dict[FluxInstance, int | None] = {}
        # The state in which each instance of the second run has started.
        self._states: dict[FluxInstance, tuple[str, int] | None] = {}
        # The tested code may cache the result of a completed job, and rightly not submit it again.
        self._must_submit = any(map(_has_incomplete_submissions, self._own()))

    def _own(self) -> list[FluxInstance]:
        """The instances that end with the test."""
        return [held.instance for held in users.held_by(self._item, with_enclosing=False) if held.scope == "function"]

    def pytest_flux_provided(self, held: Held) -> None:
        """Start counting only now, because the teardown of wide fixtures may rightly submit to their instance."""
        self._states[held.instance] = _state_of(held.instance)
        in_use = [each.instance for each in run.pool_of(self._item.config).held]
        for instance in self._earlier:
            if instance not in in_use and instance not in self._counts:
                self._counts[instance] = _count_submissions(instance)

    def pytest_flux_add_facts(self, phase: Phase) -> None:
        """Fail the test if its jobs have gone to an earlier instance, or nowhere because that has stopped."""
        if not phase.is_test_call:
            return
        if any(old is not None and (_count_submissions(each) or 0) > old for each, old in self._counts.items()):
            fact = "the second run submitted jobs to the instance of the first run"
        elif phase.outcome == "passed" and self._must_submit and set(map(self._is_untouched, self._own())) == {True}:
            fact = "the first run submitted jobs, but none reached the instance of the second run"
        else:
            return
        phase.failures.append(("flux: second run", f"flux: {fact}\n{_ADVICE}"))

    def _is_untouched(self, instance: FluxInstance) -> bool:
        """Whether nothing was submitted. A restart of the broker or of job-ingest resets the count."""
        if _count_submissions(instance) != 0 or _state_of(instance) != self._states.get(instance):
            return False
        with suppress(OSError), instance.lifecycle.history.answering_within(_TIMEOUT):
            return not instance.jobs and not _has_uncounted_rejections(instance)
        return False


def _state_of(instance: FluxInstance) -> tuple[str, int] | None:
    """The process id of rank 0 and the newest job id, which outlasts a purge; None if the instance does not tell."""
    with suppress(Exception):
        client = instance.lifecycle.client
        pid = client.rpc("attr.get", {"name": "broker.pid"}).get(_TIMEOUT)["value"]
        return pid, client.rpc("job-manager.getinfo", {}).get(_TIMEOUT)["max_jobid"]
    return None


def _has_uncounted_rejections(instance: FluxInstance) -> bool:
    """Whether job-ingest may have rejected a submission before a reload.

    A rejection alone proves nothing: a command that cannot connect to the earlier instance records one too.
    """
    if not instance.lifecycle.history.rejections():
        return False
    return "job-ingest" in read_loads(request_log(instance.lifecycle.client), _TIMEOUT).values()


def _has_incomplete_submissions(instance: FluxInstance) -> bool:
    """Whether a submission was rejected, has failed or is still active."""
    if count := _count_submissions(instance):
        with suppress(OSError), instance.lifecycle.history.answering_within(_TIMEOUT):
            count -= sum(job.status == "COMPLETED" for job in instance.jobs)
    return bool(count)


def _count_submissions(instance: FluxInstance) -> int | None:
    """The number of accepted and rejected submissions; None if the instance does not tell."""
    if not instance.lifecycle.run.is_in_service:
        return None
    # The test may have stopped or broken the instance in any way.
    with suppress(Exception):
        stages = instance.lifecycle.client.rpc("job-ingest.stats-get", {}).get(_TIMEOUT)["pipeline"]
        return int(max(stage["requests"] for stage in stages.values()))
    return None
