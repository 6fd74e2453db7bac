"""Report that ``jobs`` or ``wait_all()`` is empty although the instance has jobs from a dump or a statedir.

These lists have only new jobs, so a loop that checks each recovered job passes without checking any.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

from pytest_flux import findings
from pytest_flux.plugin.features.unused_instance import used_member
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.protocol.job_request import counted

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance

_REMEDY = "list them with `client.jobs.list()`, and pass an id to `job()`"
_counts: WeakKeyDictionary[FluxInstance, int] = WeakKeyDictionary()
"""The number of saved jobs of each instance. Tests poll the list, so we ask only once for each start."""
_watched: WeakSet[object] = WeakSet()


def pytest_flux_after_start(instance: FluxInstance) -> None:
    """Watch the lists of an instance that may have saved jobs."""
    _counts.pop(instance, None)
    lifecycle = instance.lifecycle
    # After a restart, leave the callback of a wide fixture in place. It calls us too.
    if _has_saved_state(instance) and lifecycle not in _watched:
        _watched.add(lifecycle)
        lifecycle.on_no_jobs = partial(_on_empty, instance)


def _on_empty(instance: FluxInstance) -> None:
    if used_member() in ("jobs", "wait_all"):
        report(instance)


def report(instance: FluxInstance) -> None:
    """Report the saved jobs of an instance whose list the test has found empty, if there are any."""
    if instance not in _counts and _has_saved_state(instance):
        with suppress(OSError):
            _counts[instance] = _count_saved(instance)
    if count := _counts.get(instance):
        fact = f"the list of jobs was empty, but it omits {counted(count, 'job')} from the saved state"
        findings.report(findings.Finding("saved-jobs-omitted", fact, _REMEDY))


def _has_saved_state(instance: FluxInstance) -> bool:
    settings = instance.lifecycle.settings
    return bool(settings.recovery or settings.statedir or settings.attrs.keys() & {"statedir", "content.restore"})


def _count_saved(instance: FluxInstance) -> int:
    """A reused instance also has the jobs of earlier tests, which are newer than its start."""
    flux = instance.lifecycle.client
    started = parse_starttime(flux.getattr("broker.starttime"))
    return sum(job["t_submit"] <= started for job in flux.jobs.list(["t_submit"]))
