"""A replay without an instance starts each job when an instance does, and when the definitions say."""

from __future__ import annotations

import itertools
import math
import random
import re
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.on_instance import ReplayOptions, replay_on
from pytest_flux.protocol.errors import ProtocolError
from tests.embedded.broker.jobs.reference_scheduler import NODES, Reference, Wanted

POLICIES = ("fcfs", "easy", "conservative")
HALF = NODES // 2


def _conf(policy: str) -> dict[str, object]:
    return {
        "fake-resources": {"nnodes": HALF, "cores-per-node": 2},
        "sched-simple": {"queue-policy": policy, "queue-depth": "unlimited"},
    }


def _random_jobs(source: random.Random) -> list[Wanted]:
    submissions = [0, *sorted(source.randint(0, 20) for _ in range(14))]
    limits = [source.randint(1, 12) for _ in submissions]
    return [
        Wanted(submit, source.randint(1, NODES), limit, source.randint(1, limit))
        for submit, limit in zip(submissions, limits, strict=True)
    ]


@pytest.mark.parametrize("policy", POLICIES)
def test_three_ways_to_the_same_schedule(policy: str) -> None:
    source = random.Random(policy)
    with pytest_flux.start(broker="embedded", clock="auto", conf=_conf(policy)) as instance:
        for _ in range(5):
            wanted = _random_jobs(source)
            jobs = [
                TraceJob(str(number), float(job.submit), float(job.runtime), job.nodes, float(job.limit))
                for number, job in enumerate(wanted)
            ]
            alone = pytest_flux.replay(jobs, nodes=HALF, cores=2, policy=policy)
            assert {int(job.name): job.start for job in alone.jobs} == Reference(policy, wanted).starts
            assert replay_on(instance.client, jobs).jobs == alone.jobs


@pytest.mark.slow
@pytest.mark.parametrize("policy", POLICIES)
def test_simulation_and_instance_agree_on_edge_cases(policy: str) -> None:
    """The jobs have no time limit or exceed it, finish at fractional times, take whole nodes, or can never start."""
    source = random.Random(policy)
    with pytest_flux.start(broker="embedded", clock="auto", conf=_conf(policy)) as instance:
        for whole_nodes in (False, True):
            jobs = [
                TraceJob(
                    str(number),
                    source.choice((number * 0.333, 5.0)),
                    source.choice((source.randint(1, 20000) / 1000, 1e-6, 2.0)),
                    NODES + 1 if number % 10 == 5 else source.randint(1, HALF if whole_nodes else NODES),
                    source.choice((0.0, 2.0, 7.1, 10.0)),
                )
                for number in range(30)
            ]
            alone = pytest_flux.replay(jobs, nodes=HALF, cores=2, policy=policy, whole_nodes=whole_nodes)
            there = replay_on(instance.client, jobs, ReplayOptions(whole_nodes=whole_nodes))
            assert there.jobs == alone.jobs
            assert (there.refused, there.reasons) == (alone.refused, alone.reasons)
            assert there.processors == alone.processors
            assert len(alone.refused) == 3


def test_replay_streamed_to_csv_matches_replay_in_memory(tmp_path: Path) -> None:
    jobs = [TraceJob(f"j{number}", number * 0.7, 1 + number % 5, 1 + number % NODES, 0.0) for number in range(50)]
    jobs.append(TraceJob("wide", 99.0, 1.0, 99, 1.0))
    there = pytest_flux.replay(iter(jobs), NODES, first=3, count=48, csv=tmp_path / "table")
    here = pytest_flux.replay(jobs, NODES, first=3, count=48)
    assert sorted(there.jobs) == sorted(here.jobs)
    assert there.jobs[0] == min(here.jobs, key=lambda job: job.end)
    assert there.refused == ["wide"]
    assert there.summary() == pytest.approx(here.summary())
    there.write_csv(tmp_path / "again")
    assert (tmp_path / "again").read_text() == (tmp_path / "table").read_text()
    with pytest.raises(ProtocolError, match="job j0 of the trace was submitted before the one above it"):
        pytest_flux.replay(reversed(jobs[:2]), NODES, csv=tmp_path / "table")
    for few, reason in (
        ([], "no job in the trace ever ran"),
        (jobs[:2], "first 3 jobs are skipped, and the trace has 2"),
    ):
        with pytest.raises(ProtocolError, match=reason):
            pytest_flux.replay(few, NODES, first=3, csv=tmp_path / "table")


def test_a_dependent_job_is_submitted_after_its_predecessor_plus_think_time(tmp_path: Path) -> None:
    columns = "-1 -1 {} 60 -1 1 u -1 -1 -1 -1 {}"
    jobs = {
        "1 100 -1 50 4": (4, "-1 -1"),
        "2 100 -1 50 4": (4, "-1 -1"),
        # The trace comes from a faster cluster: here, job 2 ends after 100 seconds, not after 50.
        "3 160 -1 10 1": (1, "2 10"),
        "4 160 -1 10 1": (1, "2 -1"),
        # It comes from a slower one for this job, which was submitted long after the end of job 3.
        "5 900 -1 10 1": (1, "3 7"),
        # These follow a job that is too wide, one that never ran, one further down, and themselves.
        "6 901 -1 10 9": (9, "-1 -1"),
        "7 902 -1 10 1": (1, "6 5"),
        "8 903 -1 10 1": (1, "99 5"),
        "9 904 -1 10 1": (1, "10 5"),
        "10 905 -1 10 1": (1, "10 5"),
    }
    path = tmp_path / "trace.swf"
    path.write_text("".join(f"{job} {columns.format(*rest)}\n" for job, rest in jobs.items()))
    replay = pytest_flux.replay(path, 4, dependencies=True)
    assert {int(job.name): job.submit for job in replay.jobs} == dict(
        zip((1, 2, 3, 4, 5, 7, 8, 9, 10), (0, 0, 110, 100, 127, 802, 803, 804, 805), strict=True)
    )
    assert replay.refused == ["6"]
    assert pytest_flux.replay(path, 4, spacing=2, dependencies=True).jobs[4].submit == 100 + 20 + 10 + 14
    assert [job.submit for job in pytest_flux.replay(path, 4, first=2, count=2, dependencies=True).jobs] == [0, 0]
    assert [job.submit for job in pytest_flux.replay(path, 4, count=5).jobs] == [0, 0, 60, 60, 800]
    with pytest.raises(ValueError, match=r"dependencies=True are mutually exclusive"):
        pytest_flux.replay(path, 4, csv=tmp_path / "table", dependencies=True)


def _starts(jobs: list[TraceJob], nodes: int, **how: Any) -> dict[str, float]:
    return {job.name: job.start for job in pytest_flux.replay(jobs, nodes, **how).jobs}


@pytest.mark.parametrize("policy", POLICIES)
def test_fair_share_and_custom_priorities_determine_the_start_order(policy: str) -> None:
    jobs = [TraceJob(f"a{number}", 0.0, 10.0, 1, 10.0, "a") for number in range(5)]
    jobs += [TraceJob(f"b{number}", 1.0, 10.0, 1, 10.0, "b") for number in range(2)]
    assert _starts(jobs, 1, policy=policy)["b1"] == 60
    fair = _starts(jobs, 1, policy=policy, priority="fair-share")
    assert sorted(fair, key=lambda name: fair[name]) == ["a0", "b0", "a1", "b1", "a2", "a3", "a4"]

    def of_waiting(job: TraceJob, waited: float, used: float) -> float:
        """In reverse order, but nobody waits longer than 35 seconds if that can be avoided."""
        return waited if waited > 35 else int(job.name[1])

    odd = _starts(jobs, 1, policy=policy, priority=of_waiting)
    assert sorted(odd, key=lambda name: odd[name]) == ["a4", "a3", "a2", "a1", "a0", "b0", "b1"]


def test_usage_decays_with_a_half_life_of_one_week() -> None:
    """The usage of a job already decays while the job is running."""
    week = 7 * 86400.0
    seen: dict[float, float] = {}

    def note(job: TraceJob, waited: float, used: float) -> float:
        return seen.setdefault(job.submit, used)

    jobs = [TraceJob("long", 0.0, week, 3, week, "a")]
    jobs += [TraceJob(str(number), number * week, 1.0, 1, 1.0, "a") for number in (1, 2, 3)]
    pytest_flux.replay(jobs, 4, priority=note)
    mean = 3 * week / math.log(2) / 2
    assert list(seen.values()) == pytest.approx([0, mean, mean / 2, mean / 4], rel=1e-4)


@pytest.mark.parametrize("policy", POLICIES)
def test_jobs_over_a_queue_limit_wait_while_others_pass_them(policy: str) -> None:
    jobs = [TraceJob(f"d{size}", 0.0, 10.0, size, 10.0, queue="debug") for size in (1, 2, 3, 4)]
    jobs += [TraceJob("other", 0.0, 10.0, 4, 10.0, queue="batch")]
    assert _starts(jobs, 20, policy=policy) == dict.fromkeys(("d1", "d2", "d3", "d4", "other"), 0)
    limits = {"debug": {"jobs": 2}}
    assert _starts(jobs, 20, policy=policy, limits=limits) == {"d1": 0, "d2": 0, "d3": 10, "d4": 10, "other": 0}
    limits = {"debug": {"processors": 3}}
    result = pytest_flux.replay(jobs, 20, policy=policy, limits=limits)
    assert {job.name: job.start for job in result.jobs} == {"d1": 0, "d2": 0, "d3": 10, "other": 0}
    assert result.reasons == ["requested processors (4) exceeds policy limit of 3 for queue debug"]


@pytest.mark.parametrize("policy", POLICIES)
def test_a_node_failure_interrupts_its_jobs_and_optionally_requeues_them(policy: str) -> None:
    """There are two nodes with two cores each. Job "a" runs on both, "b" on node 1, and "d" depends on "a"."""
    jobs = [
        TraceJob("a", 0.0, 10.0, 3, 10.0),
        TraceJob("b", 1.0, 10.0, 1, 10.0),
        TraceJob("c", 2.0, 10.0, 4, 10.0),
        TraceJob("d", 3.0, 1.0, 1, 1.0, after="a", think=2.0),
    ]

    def runs(*failures: tuple[int, float, float], **how: Any) -> list[tuple[str, float, float]]:
        how |= {"failures": failures, "dependencies": True}
        result = pytest_flux.replay(jobs, 2, cores=2, policy=policy, **how)
        # Job "b" is on node 1 only.
        assert result.interrupted == ([] if not failures else ["a", "b"] if failures[0][0] else ["a"])
        return [(job.name, job.start, job.end) for job in result.jobs]

    assert runs() == [("a", 0, 10), ("b", 1, 11), ("c", 11, 21), ("d", 21, 22)]
    assert runs((0, 5, 7)) == [("a", 0, 5), ("a", 21, 31), ("b", 1, 11), ("c", 11, 21), ("d", 33, 34)]
    last = ("d", 21, 22) if policy == "fcfs" else ("d", 7, 8)
    assert runs((0, 5, 7), requeue=False) == [("a", 0, 5), ("b", 1, 11), ("c", 11, 21), last]
    assert runs((1, 5, 7), requeue=False) == [("a", 0, 5), ("b", 1, 5), ("c", 7, 17), ("d", 17, 18)]
    # If node 1 is never repaired, only jobs that fit on one node can run.
    assert runs((1, 5, math.inf))[:3] == [("a", 0, 5), ("b", 1, 5), ("b", 5, 15)]


def test_a_node_failure_at_the_end_of_a_job_delays_only_the_next_job() -> None:
    jobs = [TraceJob(name, 0.0, 10.0, 1, 10.0) for name in "ab"]
    result = pytest_flux.replay(jobs, 1, failures=[(0, 10, 12), (0, 12, 13), (0, 50, 60)])
    assert [(job.start, job.end) for job in result.jobs] == [(0, 10), (13, 23)]
    assert result.interrupted == []


def _most(changes: list[tuple[float, int]]) -> int:
    """The highest sum of changes over time. Of the same moment, those that take away come first."""
    return max(itertools.accumulate(change for _, change in sorted(changes)), default=0)


@pytest.mark.parametrize("policy", POLICIES)
def test_random_workloads_break_no_rule_and_lose_no_job(policy: str) -> None:
    source, interrupted = random.Random(policy), 0
    for _ in range(12):
        jobs = []
        for number in range(40):
            size, runtime = source.randint(1, 5), float(source.randint(1, 9))
            after, think = str(source.randint(0, 60)), float(source.randint(-1, 5))
            after = after if source.random() < 0.3 else ""
            submit, queue = float(source.randint(0, 50)), source.choice("qr")
            jobs.append(TraceJob(str(number), submit, runtime, size, 9.0, str(number % 3), 0, after, think, queue))
        failures = [(rank, down, down + source.randint(1, 30)) for rank in (0, 2) for down in (10, 60)]
        limits = {"q": {"jobs": 2, "processors": 4}}
        how: dict[str, Any] = {
            "limits": limits,
            "dependencies": True,
            "priority": source.choice([None, "fair-share"]),
        }
        result = pytest_flux.replay(jobs, 3, cores=2, policy=policy, failures=failures, **how)

        traced = {job.name: job for job in jobs}
        last = {job.name: job for job in result.jobs}
        assert sorted([*last, *result.refused], key=int) == [job.name for job in jobs]
        assert all(traced[name].queue == "q" and traced[name].processors > 4 for name in result.refused)
        assert all(job.end - job.start == traced[name].runtime for name, job in last.items())
        assert len(result.jobs) == len(last) + len(result.interrupted)
        busy = [(job.start, job.processors) for job in result.jobs] + [
            (job.end, -job.processors) for job in result.jobs
        ]
        down = [(moment, 2 * sign) for _, *times in failures for moment, sign in zip(times, (1, -1), strict=True)]
        assert _most(busy + down) <= 6
        limited = [job for job in result.jobs if traced[job.name].queue == "q"]
        assert _most([(job.start, 1) for job in limited] + [(job.end, -1) for job in limited]) <= 2
        first = {job.name: job for job in reversed(result.jobs)}
        order = sorted(jobs, key=lambda job: job.submit)
        for place, job in enumerate(order):
            if job.after in last and traced[job.after] in order[:place] and job.name in first and job.think >= 0:
                assert first[job.name].submit == last[job.after].end + job.think
        interrupted += len(result.interrupted)
    assert interrupted > 10


def test_a_replay_that_takes_too_long() -> None:
    with pytest.raises(TimeoutError, match="timeout=0 seconds"):
        pytest_flux.replay([TraceJob("a", 0.0, 1.0, 1)], nodes=1, timeout=0)


@pytest.mark.parametrize(
    ("how", "reason"),
    [
        ({"priority": "age"}, "priority='age': expected 'fair-share' or a function"),
        ({"priority": lambda *_: None}, "returned None for job a: expected a number"),
        (
            {"limits": {"x": {"nodes": 1}}},
            "limits: 'x' has {'nodes': 1}: expected a dict with the keys jobs or processors",
        ),
        ({"limits": {"x": {"jobs": 0}}}, "limits: 'x' has jobs=0: expected an integer >= 1"),
        ({"failures": [(1, 0, 5)]}, "failures: (1, 0, 5): expected (rank, down, up) with a rank below 1"),
        ({"failures": [(0, 0, 5), (0, 3, 9)]}, "failures: (0, 3, 9): the node is still down, because of (0, 0, 5)"),
        ({"requeue": False}, "requeue=False has no effect without failures="),
        ({"limits": {"x": {"jobs": 1}}}, "limits: no job of the trace is in queue 'x'; its queues: 'q'"),
    ],
)
def test_wrong_rules(how: dict[str, Any], reason: str) -> None:
    with pytest.raises(ValueError, match=re.escape(reason)):
        pytest_flux.replay([TraceJob("a", 0.0, 1.0, 1, queue="q")], 1, **how)


@pytest.mark.parametrize(("name", "value"), [("nodes", 0), ("cores", 0), ("policy", "lifo"), ("depth", "all")])
def test_wrong_options(name: str, value: Any) -> None:
    wrong: dict[str, Any] = {"nodes": 1, name: value}
    with pytest.raises(ValueError, match=f"^{name}={value!r}: "):
        pytest_flux.replay([TraceJob("a", 0.0, 1.0, 1)], **wrong)
