"""Report that ``jobs`` or ``wait_all()`` is empty although the instance has jobs from a dump or a statedir.

These lists have only new jobs, so a loop that checks each recovered job passes without checking any.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from pytest_flux import findings
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.protocol.job_request import counted

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.lifecycle import Lifecycle

_REMEDY = "list them with `client.jobs.list()`, and pass an id to `job()`"
_counts: WeakKeyDictionary[Lifecycle, int] = WeakKeyDictionary()
"""The number of saved jobs of each instance. Tests poll the list, so we ask only once for each start."""


def pytest_flux_after_start(instance: FluxInstance) -> None:
    """Forget the jobs of the previous run."""
    _counts.pop(instance.lifecycle, None)


def pytest_flux_no_jobs_listed(lifecycle: Lifecycle) -> None:
    """Report the saved jobs of an instance whose list the test has found empty, if there are any."""
    if not _has_saved_state(lifecycle):
        return
    if lifecycle not in _counts:
        with suppress(OSError):
            _counts[lifecycle] = _count_saved(lifecycle)
    if count := _counts.get(lifecycle):
        fact = f"the list of jobs was empty, but it omits {counted(count, 'job')} from the saved state"
        findings.report(findings.Finding("saved-jobs-omitted", fact, _REMEDY))


def _has_saved_state(lifecycle: Lifecycle) -> bool:
    settings = lifecycle.settings
    return bool(settings.recovery or settings.statedir or settings.attrs.keys() & {"statedir", "content.restore"})


def _count_saved(lifecycle: Lifecycle) -> int:
    """A reused instance also has the jobs of earlier tests, which are newer than its start."""
    flux = lifecycle.client
    started = parse_starttime(flux.getattr("broker.starttime"))
    return sum(job["t_submit"] <= started for job in flux.jobs.list(["t_submit"]))
