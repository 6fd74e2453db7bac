"""The page of a replay: utilisation, waiting jobs and the schedule.

The data of the page has one list for each property of jobs, in the order of their starts. One object for each of
100,000 jobs would take three times the space. A replay does not know on which processors a job ran, so the page
chooses them.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from pytest_flux.client.report import page
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.embedded.traces.job import ReplayedJob


class Replay(Protocol):
    """The parts of a replay's result that the page shows."""

    jobs: Sequence[ReplayedJob]
    refused: list[str]
    reasons: list[str]
    interrupted: list[str]
    processors: int
    trace: str
    policy: str

    def summary(self) -> dict[str, float]:
        """Return the counts and means."""


_MOST_REFUSED = 1000
"""The most refused jobs that the page lists."""


def write_page(path: str | os.PathLike[str], replay: Replay) -> None:
    """Write the page of a replay, completely or not at all. Raises OSError."""
    page.write(os.fspath(path), collect(replay), os.path.join(os.path.dirname(__file__), "replay"))


def collect(replay: Replay) -> dict[str, Any]:
    """The data of the page, as ``replay.js`` reads it. Times are seconds."""
    jobs = sorted(replay.jobs, key=attrgetter("start"))
    users = {user: number for number, user in enumerate(dict.fromkeys(job.user for job in jobs))}
    refused = list(zip(replay.refused, replay.reasons, strict=True))
    return {
        "title": f"Replay of {replay.trace}" if replay.trace else "Replay",
        "about": f"Jobs: {len(jobs):,}. Processors: {replay.processors:,}.",
        "facts": _facts(replay),
        "processors": replay.processors,
        "users": list(users),
        "name": [job.name for job in jobs],
        "user": [users[job.user] for job in jobs],
        "size": [job.processors for job in jobs],
        **{name: [_short(getattr(job, name)) for job in jobs] for name in ("submit", "start", "end")},
        "refused": refused[:_MOST_REFUSED],
    }


def _facts(replay: Replay) -> dict[str, str]:
    summary = replay.summary()
    facts = {}
    if replay.policy:
        facts["policy"] = replay.policy
    return facts | {
        "utilisation": f"{summary['utilisation']:.1%}",
        "makespan": f"{summary['makespan'] / 3600:,.1f} h",
        "mean wait": f"{summary['wait']:,.0f} s",
        "mean turnaround": f"{summary['turnaround']:,.0f} s",
        "mean bounded slowdown": f"{summary['bounded_slowdown']:,.2f}",
        "rejected jobs": str(summary["refused"]),
        "interrupted jobs": str(len(replay.interrupted)),
    }


def _short(seconds: float) -> float:
    """Shorten a time for JSON: whole seconds become an integer, others are rounded to milliseconds."""
    return int(seconds) if seconds == int(seconds) else round(seconds, 3)
