"""Generate workloads, and predict their results with an event simulation that shares no code with the clock.

Times are in milliseconds. Each job needs one core, and none starts before ``OPENING``.
"""

from __future__ import annotations

import heapq
import random
from typing import NamedTuple

OPENING = 1000
DURATIONS = (10, 10, 250, 250, 500, 500, 750, 1000, 3000)
"""Most sums of these coincide with others, and with polls."""

# The order of deadlines at the same instant, from docs/architecture/time.rst.
FLUX, TIMEOUT, SLEEP, PYTHON = range(4)


class Plan(NamedTuple):
    """One job. Other jobs are named by their index."""

    kind: str
    takes: int
    timeout: int
    """For the kind "timeout": the limit of that command."""
    victim: int
    """For the kind "cancel": the job that this one cancels at its end."""
    time_limit: int | None
    dependency: tuple[str, int] | None


class Result(NamedTuple):
    start: int | None
    end: int
    status: str


def generate(chance: random.Random, *, is_crowded: bool, has_python: bool) -> tuple[int, list[Plan]]:
    """Return a number of cores, and the jobs."""
    count = chance.randint(24, 32) if is_crowded else chance.randint(3, 7)
    # Flux does not define whether a freed core goes to a queued job or to one whose dependency has just been met.
    has_queue = chance.random() < 0.3
    weights = {"sleep": 6, "stand-in": 4, "script": 2, "timeout": 3, "cancel": 2, "batch": 1, "busy": 2}
    if has_python:
        weights["python"] = 4
    plans = []
    for index in range(count):
        kind, time_limit, dependency = "sleep", None, None
        if index:
            [kind] = chance.choices(list(weights), list(weights.values()))
        if chance.random() < 0.3:
            time_limit = chance.choice(DURATIONS)
        if index and not has_queue and chance.random() < 0.25:
            dependency = chance.choice(["afterok", "afterany"]), chance.randrange(index)
        takes, timeout = chance.choices(DURATIONS, k=2)
        plans.append(Plan(kind, takes, timeout, chance.randrange(index or 1), time_limit, dependency))
    return count // 2 if has_queue else count, plans


def _possible_ends(plan: Plan):
    yield plan.takes, PYTHON if plan.kind == "python" else SLEEP, "COMPLETED"
    if plan.kind == "timeout":
        yield plan.timeout, TIMEOUT, "FAILED"
    if plan.time_limit is not None:
        yield plan.time_limit, FLUX, "TIMEOUT"


def simulate(cores: int, plans: list[Plan]) -> list[Result]:
    """Run the jobs first come, first served."""
    now, starts, results, events = OPENING, {}, {}, []

    def finish(index, status):
        results.setdefault(index, Result(starts.get(index), now, status))

    def schedule():
        for index, plan in enumerate(plans):
            if index in starts or index in results:
                continue
            if plan.dependency is not None:
                scheme, other = plan.dependency
                if other not in results:
                    continue
                if scheme == "afterok" and results[other].status != "COMPLETED":
                    finish(index, "FAILED")
                    continue
            if len(starts.keys() - results.keys()) < cores:
                starts[index] = now
                delay, order, status = min(_possible_ends(plan))
                heapq.heappush(events, (now + delay, order, index, status))

    schedule()
    while events:
        now, _, index, status = heapq.heappop(events)
        if index not in results and plans[index].kind == "cancel" and status == "COMPLETED":
            finish(plans[index].victim, "CANCELED")
        finish(index, status)
        schedule()
    return [results[index] for index in range(len(plans))]
