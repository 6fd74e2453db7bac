"""``state-wait`` in ``[pytest-flux]``: a job stays in each of DEPEND, PRIORITY, SCHED and CLEANUP for a while."""

from __future__ import annotations

from itertools import pairwise

import pytest

import pytest_flux
from pytest_flux import InstanceError
from pytest_flux.protocol.eventlog import decode_eventlog

NODES = {"fake-resources": {"nnodes": 8, "cores-per-node": 2}}
WAIT = {"state-wait": "1m"}
BANK = {"banks": {"lab": {"default": True}}}
LIMITS = {
    "quota": {"accounting": {"quotas": {"user": {"node": 2}}}},
    "bank": {"banks": {"lab": {"default": True, "max_sched_jobs": 2}}},
}
TIMES = ("t_depend", "t_priority", "t_sched", "t_run", "t_cleanup", "t_inactive")


def start(delays=WAIT, conf=None, **settings):
    conf = NODES | {"pytest-flux": delays} | (conf or {})
    return pytest_flux.start(**{"broker": "embedded", "clock": "manual", "conf": conf, **settings})


def stays(job):
    """The seconds that a finished job has spent in DEPEND, PRIORITY, SCHED, RUN and CLEANUP."""
    info = job.info()
    return [info[end] - info[begin] for begin, end in pairwise(TIMES)]


def names(site, job):
    return [event["name"] for event in decode_eventlog(site.client.jobs.lookup(job.id, "eventlog")["eventlog"])]


@pytest.mark.parametrize(
    "settings", [{}, pytest.param({"scheduler": "fluxion", "role": "guest"}, marks=pytest.mark.slow)]
)
def test_poller_meets_every_state(settings):
    with start(**settings) as site:
        job = site.submit_mock("1m")
        site.clock.advance("30s")
        for state in "DEPEND", "PRIORITY", "SCHED", "RUN", "CLEANUP", "INACTIVE":
            assert job.state == job.info()["state"] == state
            assert ("waiting for the site's state-wait of 1m" in job.story()) == (state not in ("RUN", "INACTIVE"))
            site.clock.advance("1m")
        job.check()


@pytest.mark.slow
def test_real_time():
    with start({"state-wait": "0.2s"}, clock=None) as site:
        site.submit_mock("0.01s")
        depend, priority, sched, _, cleanup = stays(site.wait_all()[0])
        assert min(depend, priority, sched, cleanup) > 0.19


@pytest.mark.slow
@pytest.mark.parametrize(
    ("others", "expected"),
    [
        ({"queue-wait": "5m", "epilog": "10s"}, [60, 60, 300, 10, 60]),
        ({"queue-wait": "10s", "epilog": "5m"}, [60, 60, 60, 10, 300]),
        ({"state-wait": 0, "queue-wait": "5m"}, [0, 0, 300, 10, 0]),
    ],
)
def test_longer_time_counts(others, expected):
    with start(WAIT | others) as site:
        site.submit_mock("10s")
        assert stays(site.wait_all()[0]) == pytest.approx(expected, abs=2)


@pytest.mark.slow
def test_report_names_the_longer_time():
    with start(WAIT | {"queue-wait": "2m", "epilog": "2m"}) as site:
        job = site.submit_mock("10s")
        site.clock.advance("150s")
        assert "waiting for the site's queue-wait of 2m" in job.story()
        site.clock.advance("2m")
        assert "where its epilog is running" in job.story()


@pytest.mark.slow
@pytest.mark.parametrize("conf", [{}, BANK])
def test_only_the_times_differ_from_a_site_with_an_epilog(conf):
    def run(delays):
        with start(delays, conf) as site:
            first = site.submit_mock("1m")
            second = site.submit_mock("1m", dependency=f"afterok:{first}")
            summary = site.wait_all().summary(full=True)
            assert (first.dependencies, second.dependencies) == ([], [f"afterok:{first}"])
            return names(site, first), names(site, second), summary

    assert run(WAIT) == run({"epilog": "1m"})


@pytest.mark.slow
@pytest.mark.parametrize(("begin", "expected"), [(20, 60), (600, 600)])
def test_depend_counts_from_the_submission(begin, expected):
    with start() as site:
        site.submit_mock("10s", begin_time=site.clock.now().timestamp() + begin)
        assert stays(site.wait_all()[0]) == pytest.approx([expected, 60, 60, 10, 60], abs=2)


@pytest.mark.slow
def test_updates_neither_shorten_nor_repeat_a_wait():
    with start() as site:
        job = site.submit_mock("10s")
        site.clock.advance("30s")
        for urgency in 10, 11, 12:
            site.client.jobs.urgency(job.id, urgency)
            site.rpc("job-manager.update", {"id": job.id, "updates": {"attributes.system.duration": urgency * 60}})
            site.clock.advance("1m")
        site.wait_all()
        assert stays(job) == pytest.approx([60, 60, 60, 10, 60], abs=2)
        assert job.info()["priority"] == 12


@pytest.mark.parametrize(("seconds", "state"), [(30, "DEPEND"), (90, "PRIORITY")])
def test_canceled_job_skips_the_waits(seconds, state):
    with start() as site:
        job = site.submit_mock("1h")
        site.clock.advance(seconds)
        assert job.state == state
        job.cancel()
        assert job.status == "CANCELED"
        assert site.clock.next_event() is None


@pytest.mark.slow
@pytest.mark.parametrize("limit", LIMITS)
def test_limits_count_the_jobs_that_wait(limit):
    with start(conf=LIMITS[limit]) as site:
        jobs = [site.submit_mock("1h", nodes=1) for _ in range(6)]
        site.clock.advance("150s")
        assert [job.state for job in jobs] == ["SCHED"] * 2 + ["DEPEND"] * 4
        jobs[0].cancel()
        assert [job.state for job in jobs[1:]] == ["SCHED", "PRIORITY"] + ["DEPEND"] * 3
        jobs[2].cancel()
        assert [job.state for job in jobs[3:]] == ["PRIORITY"] + ["DEPEND"] * 2
        site.wait_all()
        assert [job.status for job in jobs[3:]] == ["COMPLETED"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("limit", LIMITS)
def test_limits_do_not_count_a_job_with_a_dependency(limit):
    with start(conf=LIMITS[limit]) as site:
        site.submit_mock("1h", nodes=1, begin_time=site.clock.now().timestamp() + 3600)
        jobs = [site.submit_mock("1h", nodes=1) for _ in range(3)]
        site.clock.advance("150s")
        assert [job.state for job in jobs] == ["SCHED", "SCHED", "DEPEND"]


@pytest.mark.slow
@pytest.mark.parametrize("limit", LIMITS)
@pytest.mark.parametrize(("seconds", "state"), [(30, "DEPEND"), (90, "PRIORITY"), (150, "SCHED")])
def test_restart_keeps_the_states_and_the_limits(tmp_path, limit, seconds, state):
    with start(conf=LIMITS[limit], statedir=tmp_path) as site:
        ids = [site.submit_mock("10s", nodes=1).id for _ in range(3)]
        site.clock.advance(seconds)
    with start(conf=LIMITS[limit], statedir=tmp_path) as site:
        jobs = [site.job(jobid) for jobid in ids]
        assert [job.state for job in jobs] == [state, state, "DEPEND"]
        assert jobs[2].info()["dependencies"]
        site.start_queue()
        site.clock.advance("1h")
        assert [job.status for job in jobs] == ["COMPLETED"] * 3


@pytest.mark.slow
def test_saved_jobs_run_without_the_key(tmp_path):
    with start(conf=BANK, statedir=tmp_path) as site:
        ids = [site.submit_mock("10s").id]
        site.clock.advance("90s")
        ids.append(site.submit_mock("10s").id)
    with start({}, BANK, statedir=tmp_path) as site:
        site.start_queue()
        site.clock.advance("11s")
        for job in map(site.job, ids):
            assert (job.status, names(site, job).count("priority")) == ("COMPLETED", 1)


@pytest.mark.slow
def test_recovery_does_not_wait(tmp_path):
    with start(statedir=tmp_path) as site:
        jobid = site.submit_mock("10s").id
    with start(recovery=tmp_path) as site:
        site.job(jobid).wait("SCHED")
        assert site.job(jobid).info()["t_sched"] - site.job(jobid).info()["t_priority"] < 30


@pytest.mark.slow
def test_stop_does_not_wait_for_cleanup(tmp_path):
    with start(statedir=tmp_path) as site:
        ids = [site.submit_mock(runtime).id for runtime in ("10s", "10h")]
        site.clock.advance("200s")
        assert [site.job(jobid).state for jobid in ids] == ["CLEANUP", "RUN"]
    with start(recovery=tmp_path) as site:
        assert [site.job(jobid).status for jobid in ids] == ["COMPLETED", "CANCELED"]


@pytest.mark.slow
def test_timeout_of_the_sites_epilog_does_not_apply():
    with start(conf={"job-manager": {"epilog": {"per-rank": True, "timeout": "10s"}}}) as site:
        site.submit_mock("10s")
        [job] = site.wait_all()
        assert stays(job)[-1] == pytest.approx(60, abs=2)
        assert "exception" not in names(site, job)


@pytest.mark.slow
def test_epilog_with_a_command_is_reported():
    manager = {"plugins": [{"load": "perilog.so"}], "epilog": {"command": ["true"]}}
    with start(conf={"job-manager": manager}) as site:
        assert "pytest-flux.state-wait has no effect in CLEANUP" in site.log()


def test_other_users_do_not_wait():
    with start() as site:
        assert {job.state for job in site.other_users.fill()} == {"RUN"}


@pytest.mark.slow
def test_steps_do_not_wait():
    with start() as site:
        site.run("flux batch -n1 --output=none --wrap flux run true", check=True)
        [job] = site.wait_all()
        assert sum(stays(job.jobs[0])) < 30


@pytest.mark.slow
def test_invalid_duration():
    with pytest.raises(InstanceError, match=r"invalid pytest-flux\.state-wait='inf': expected a finite duration"):
        start({"state-wait": "inf"})
