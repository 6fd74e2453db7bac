"""Notice a second run whose tested code still submits to the instance of the first, through a handle that it kept.

The test would then look at an instance in which nothing happens, and could pass for that reason.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.plugin.instances import run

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
        # The process of rank 0 with which each instance of the second run has started.
        self._leaders: dict[FluxInstance, str | None] = {}
        # The tested code may cache the result of a completed job, and rightly not submit it again.
        self._must_submit = any(map(_has_incomplete_submissions, self._own()))

    def _own(self) -> list[FluxInstance]:
        """The instances that end with the test."""
        return [held.instance for held in run.of_fixtures(self._item) if held.scope == "function"]

    def pytest_flux_provided(self, held: Held) -> None:
        """Start counting only now, because the teardown of wide fixtures may rightly submit to their instance."""
        self._leaders[held.instance] = _leader_of(held.instance)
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
        if _count_submissions(instance) != 0 or _leader_of(instance) != self._leaders.get(instance):
            return False
        with suppress(OSError), instance.lifecycle.history.answering_within(_TIMEOUT):
            return not instance.jobs
        return False


def _leader_of(instance: FluxInstance) -> str | None:
    """The process id of rank 0; None if the instance does not tell."""
    with suppress(Exception):
        return str(instance.lifecycle.client.rpc("attr.get", {"name": "broker.pid"}).get(_TIMEOUT)["value"])
    return None


def _has_incomplete_submissions(instance: FluxInstance) -> bool:
    """Whether a submission was rejected, has failed or is still active."""
    if count := _count_submissions(instance):
        with suppress(OSError), instance.lifecycle.history.answering_within(_TIMEOUT):
            count -= sum(job.status == "COMPLETED" for job in instance.jobs)
    return bool(count)


def _count_submissions(instance: FluxInstance) -> int | None:
    """The number of accepted and rejected submissions; None if the instance does not tell."""
    # The test may have stopped or broken the instance in any way.
    with suppress(Exception):
        stages = instance.lifecycle.client.rpc("job-ingest.stats-get", {}).get(_TIMEOUT)["pipeline"]
        return int(max(stage["requests"] for stage in stages.values()))
    return None
