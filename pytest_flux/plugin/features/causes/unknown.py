"""The third outcome of a search, besides "found" and "not found": its evidence could not be read.

A report can do without that evidence. But an ``error:`` filter must not take its absence for success.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pytest_flux.findings import Finding

OF_STDERR = frozenset({"shell-error"})
OF_STEPS = OF_STDERR | {"step-failed", "step-starved", "missing-program"}
OF_FAILED_JOBS = OF_STEPS | {
    *("job-failed", "job-canceled", "time-limit", "unsatisfiable", "dependency-failed", "mpi-mismatch", "retried"),
}
OF_WAITING_JOBS = frozenset(
    {"job-held", "job-pending", "queue-stopped", "nodes-unavailable", "resources-busy", "real-time-wait"}
)
OF_ACTIVE_JOBS = OF_WAITING_JOBS | {"job-running", "background-process", "process-blocked", "awaiting-input"}
OF_JOBS = OF_FAILED_JOBS | OF_ACTIVE_JOBS | {"rejected-submission"}
OF_CLOCK = frozenset({"clock-stopped", "clock-held", "clock-crawls", "python-off-clock"})
OF_IDLE = frozenset({"no-jobs", "all-jobs-completed"})
OF_BYPASS = frozenset({"stand-in-bypassed", "stand-in-missed"})


class Unknown(NamedTuple):
    """Findings with these ``codes`` may be missing. ``notice`` is the code under which a filter's user is told."""

    codes: frozenset[str]
    reason: str
    notice: str = "not-examined"
    is_guess: bool = False
    """Whether the test's own evidence has been examined, so that the gap must not fail it."""


def resolve(results: Iterable[Finding | Unknown], errors: frozenset[str]) -> Iterator[Finding]:
    """Yield the findings, and another for each reason why one of the codes in ``errors`` is unknown."""
    unknown: dict[tuple[str, str, bool], set[str]] = {}
    for each in results:
        if isinstance(each, Finding):
            yield each
        elif codes := each.codes & errors:
            unknown.setdefault((each.notice, each.reason, each.is_guess), set()).update(codes)
    for (notice, reason, is_guess), missed in unknown.items():
        filters = ", ".join(f"error:{code}" for code in sorted(missed))
        yield Finding(notice, f"{filters} could not be checked: {reason}", is_guess=is_guess)
