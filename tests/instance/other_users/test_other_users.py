"""Jobs of other users, and background loads."""

from __future__ import annotations

import os
import re

import pytest

import pytest_flux
from pytest_flux import FluxError, faults
from pytest_flux.client.jobs import Jobs
from tests.embedded.broker.guests.banks.conftest import start

__all__ = ["start"]

LARGE = """
[[resource.config]]
hosts = "n[1-40]"
cores = "0-3"
[queues.all]
policy.limits.duration = "1h"
policy.limits.job-size = {min.nnodes = 2, max.nnodes = 5}
"""

GUEST_COMMANDS = """
exec 2>&1
flux jobs -A -no {state} | sort | xargs
flux resource list -s free -no {nnodes}
for j in $(flux jobs -A -no {id}); do flux job info $j jobspec >/dev/null || break; done
flux jobs -A -c1 -no {id} | xargs -r flux cancel
echo "exit $?"
flux job wait-event -q -t 0.2 $(flux submit -N3 true) start
"""
RECORDED = """\
RUN SCHED
3
flux-job: access is restricted to job/instance owner
flux-cancel: ERROR: JOBID: guests can only raise exceptions on their own jobs
exit 123
flux-job: wait-event timeout on event 'start'
"""


def free_cores(site):
    return int(site.run("flux resource list -s free -no {ncores}").stdout or 0)


@pytest.mark.slow
def test_a_guest_sees_the_jobs_but_cannot_touch_them(start):
    site = start(role="guest", clock=None)
    site.other_users.submit("10m", urgency="hold")
    site.other_users.submit("10m", nodes=1, exclusive=True).wait("RUN")
    assert re.sub(r"ERROR: \S+:", "ERROR: JOBID:", site.run(GUEST_COMMANDS).stdout) == RECORDED


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_the_jobs_are_not_the_tests_own(start, role):
    site = start(role=role)
    blocking = site.other_users.submit("20m", nodes=3, exclusive=True)
    endless = site.other_users.submit("50m", user=2, queue="pdebug", time_limit="1h")
    mine = site.submit_mock("1m")
    assert len({blocking.info()["userid"], endless.info()["userid"], os.getuid()}) == 3
    assert site.wait_all() == [mine]
    assert mine.info()["t_run"] - mine.info()["t_submit"] == pytest.approx(1200, abs=1)
    site.cancel_all()
    assert endless.state == "RUN"


def test_a_job_outlasts_the_default_time_limit(start):
    site = start()
    long, short = site.other_users.submit("2h"), site.other_users.submit("2h", time_limit="1h")
    longest = site.other_users.submit("1h", queue="pdebug")
    site.clock.advance("59m")
    assert [job.state for job in (long, short, longest)] == ["RUN"] * 3
    site.clock.advance("62m")
    assert (long.status, short.status) == ("COMPLETED", "TIMEOUT")
    assert longest.status == "COMPLETED"
    with pytest.raises(FluxError, match="exceeds policy limit of 1h"):
        site.other_users.submit("2h", queue="pdebug")


def test_purged_jobs_stay_out_too(start):
    site = start()
    job = site.other_users.submit("1m")
    job.cancel()
    site.rpc("job-manager.purge-id", {"id": job.id, "force": 1})
    assert site.jobs == []


@pytest.mark.slow
def test_fill_leaves_no_core_free(start):
    site = start()
    site.submit_mock("20m").wait("RUN")
    jobs = site.other_users.fill(waiting=20)
    assert free_cores(site) == 0
    assert [job.state for job in jobs].count("SCHED") == 20
    mine = site.submit_mock("1m")
    assert mine.state != "RUN"
    site.other_users.cancel_all()
    mine.wait("RUN")
    assert {job.status for job in jobs} == {"CANCELED"}


@pytest.mark.slow
def test_own_jobs_wait_their_turn_whatever_the_fairshare(start):
    site = start("[banks.a]\nfairshare = 0.9")
    jobs = site.other_users.fill(queue="pdebug", waiting=2, runtime="10m")
    assert free_cores(site) == 6
    mine = site.submit_mock("1m", queue="pdebug")
    site.wait_all()
    assert mine.info()["t_run"] - mine.info()["t_submit"] == pytest.approx(1800, abs=1)
    assert [job.status for job in jobs] == ["COMPLETED"] * 3


@pytest.mark.slow
def test_a_load_obeys_the_limits_and_depends_only_on_the_seed(start, tmp_path):
    (tmp_path / "large.toml").write_text(LARGE)

    def load(seed):
        site = start(cluster=tmp_path / "large.toml")
        infos = [job.info() for job in site.other_users.fill(waiting=10, seed=seed, users=3)]
        assert sum(info["nnodes"] for info in infos[:-10]) == 40
        return [(info["userid"], info["nnodes"], info["duration"]) for info in infos]

    first = load(1)
    assert first == load(1) != load(2)
    assert len({userid for userid, _, _ in first}) == 3


@pytest.mark.parametrize(
    "policy",
    [
        "policy.limits.job-size.max.ncores = 3",
        "policy.limits.job-size.min.ncores = 4",
        "policy.limits.job-size.min.ngpus = 1",
        'ingest.validator.plugins = ["jobspec", "require-instance"]',
    ],
)
def test_fill_obeys_the_policy_on_partly_used_nodes(start, tmp_path, policy):
    (tmp_path / "small.toml").write_text(f'{policy}\n[[resource.config]]\nhosts="n[1-2]"\ncores="0-7"\ngpus="0-1"')
    site = start(cluster=tmp_path / "small.toml")
    site.other_users.submit("1h", cores_per_task=4 if "min.ncores" in policy else 1, gpus_per_task=1).wait("RUN")
    site.other_users.fill(waiting=3)
    assert free_cores(site) == 0


@pytest.mark.slow
@pytest.mark.parametrize("wanted", [1, "md"])
def test_faults_select_among_the_tests_own_jobs(start, wanted):
    site = start()
    other = site.other_users.submit("20m", name="md")
    site.faults.add(faults.kill(job=wanted))
    site.submit_mock("10m", name="md")
    assert ([job.status for job in site.wait_all()], other.state) == (["FAILED"], "RUN")


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{}, {"conf": {"sched-simple": {"queue-policy": "easy"}}}, {"scheduler": "fluxion"}], ids=str
)
def test_fill_passes_a_blocked_job(start, settings):
    site = start(**settings)
    site.other_users.submit("1h", nodes=1, exclusive=True).wait("RUN")
    blocked = site.other_users.submit("3h", nodes=3, exclusive=True)
    site.other_users.fill(runtime="2h")
    assert (free_cores(site), blocked.state) == (0, "SCHED")


@pytest.mark.slow
def test_fill_does_not_wait_for_a_stopped_queue(start):
    site = start()
    site.stop_queue("pdebug")
    jobs = site.other_users.fill()
    assert (free_cores(site), jobs[-1].state) == (2, "SCHED")


def test_fill_reports_jobs_that_do_not_start(start, monkeypatch):
    site = start()
    site.other_users.submit("1h", nodes=1, exclusive=True).wait("RUN")
    site.other_users.submit("3h", nodes=3, exclusive=True, urgency="expedite")
    wait_event = Jobs.wait_event

    # A short timeout of the instance would also apply to its start and to every request.
    def time_out(jobs, jobid, _, **how):
        wait_event(jobs, jobid, "priority", **how)
        raise TimeoutError

    monkeypatch.setattr(Jobs, "wait_event", time_out)
    with pytest.raises(RuntimeError, match=r"did not start: .* behind job"):
        site.other_users.fill()


@pytest.mark.slow
def test_fill_works_without_a_site(start):
    site = start(cluster=None, size=2)
    assert len(site.other_users.fill()) == 2
    assert free_cores(site) == 0


def test_mistakes(start):
    others = start().other_users
    for arguments, error, text in (
        ({"waiting": 10**9}, ValueError, "waiting=1000000000.*from 0 to 100000"),
        ({"users": 0}, ValueError, "users=0"),
        ({"seed": None}, TypeError, "seed=None"),
        ({"queue": "pdbug"}, ValueError, "did you mean 'pdebug'"),
        ({"runtime": ("2h", "1h")}, ValueError, "the shortest and the longest"),
    ):
        with pytest.raises(error, match=text):
            others.fill(**arguments)
    with pytest.raises(TypeError, match="user='alice'"):
        others.submit("1m", user="alice")
    with pytest.raises(FluxError, match="exceeds policy limit"):
        others.submit("1m", time_limit="2d")


@pytest.mark.slow
def test_reports_do_not_blame_the_test_for_the_load(pytester):
    pytester.makepyfile(
        """
        import pytest_flux

        shared = pytest_flux.flux_instance(broker="embedded", scope="module")

        def test_fails(shared):
            shared.other_users.fill(waiting=20)
            assert shared.submit(["true"]).state == "RUN"

        def test_next(shared):
            shared.submit(["true"]).result().check()
        """
    )
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*flux: jobs of other users*", "1 running, 20 waiting"])
    assert [result.stdout.str().count(text) for text in ("flux: active job", "still active")] == [1, 1]


@pytest.mark.slow
def test_both_engines(engine):
    with pytest_flux.start(broker=engine, conf={"exec": {"testexec": {"allow-guests": True}}}) as instance:
        instance.other_users.fill(waiting=2)
        mine = instance.submit(["true"])
        assert (free_cores(instance), instance.jobs) == (0, [mine])
        instance.other_users.cancel_all()
        mine.result().check()
