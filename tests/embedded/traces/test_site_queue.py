"""Replays in which many jobs wait."""

import math
import random

import pytest

from pytest_flux import replay
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.site_rules import SiteRules

LIMITS = {"a": {"jobs": 2}, "b": {"processors": 8}}


def overload(count):
    source = random.Random(1)
    return [
        TraceJob(
            str(number), number, source.randint(10, 99), source.randint(1, 8), 99, user=source.choice("uvwx")
        )._replace(queue=source.choice("abc"))
        for number in range(count)
    ]


@pytest.mark.parametrize("depth", [3, "unlimited"])
@pytest.mark.parametrize("policy", ["fcfs", "easy", "conservative"])
def test_lanes_order_jobs_as_ranking_each_job_does(policy, depth):
    merged, ranked = (
        replay(overload(80), 16, policy=policy, depth=depth, limits=LIMITS, priority=priority).jobs
        for priority in ("fair-share", lambda job, waited, used: -used)
    )
    assert merged == ranked


@pytest.mark.parametrize("policy", ["fcfs", "easy"])
def test_fair_share_does_not_rank_every_job_in_every_pass(policy, monkeypatch):
    calls, priority_of = [], SiteRules.priority_of
    monkeypatch.setattr(SiteRules, "priority_of", lambda *arguments: calls.append(1) or priority_of(*arguments))
    replay(overload(1000), 16, policy=policy, priority="fair-share")
    # Up to three passes per job, with four users.
    assert len(calls) <= 1000 * 3 * 4


@pytest.mark.slow
def test_timeout_interrupts_a_replay_before_any_job_finishes():
    jobs = [job._replace(submit=0) for job in overload(20_000)]
    with pytest.raises(TimeoutError, match=r"timeout=0\.3 seconds"):
        replay(jobs, 16, policy="conservative", timeout=0.3)


def test_a_node_that_is_down_from_the_start_gets_no_job():
    result = replay([TraceJob("1", 0, 100, 1)], 2, failures=[(0, 0, math.inf)], requeue=False)
    assert ([(job.start, job.end) for job in result.jobs], result.interrupted) == ([(0, 100)], [])


def test_only_the_job_that_cannot_run_is_given_up():
    jobs = [TraceJob("1", 0, 9, 1, user="u"), TraceJob("2", 1, 9, 1, user="u"), TraceJob("wide", 2, 9, 2, user="v")]
    result = replay(jobs, 2, policy="fcfs", priority="fair-share", failures=[(0, 0, math.inf)])
    assert result.refused == ["wide"]


def test_jobs_without_a_time_limit_are_backfilled():
    jobs = [TraceJob("1", 0, 100, 4), TraceJob("2", 10, 100, 8), TraceJob("3", 20, 50, 4)]
    assert replay(jobs, 8).summary()["wait"] == 30
