"""The delays of ``[pytest-flux]``, in an instance whose configuration names no scripts."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest

import pytest_flux


def start(delays, **settings):
    conf = {"pytest-flux": delays, "fake-resources": {"nnodes": 2, "cores-per-node": 2}}
    return pytest_flux.start(broker="embedded", clock="manual", conf=conf, **settings)


@pytest.mark.parametrize(("key", "state"), [("queue-wait", "SCHED"), ("prolog", "RUN"), ("epilog", "CLEANUP")])
def test_delay_alone(key, state):
    with start({key: "2m"}) as site:
        job = site.submit_mock("10s")
        site.clock.advance(119)
        assert job.state == state
        site.clock.advance(12)
        assert job.status == "COMPLETED"


def test_housekeeping_alone():
    with start({"housekeeping": "2m"}) as site:
        first, second = (site.submit_mock("10s", nodes=2, exclusive=True) for _ in range(2))
        site.clock.advance(129)
        assert (first.status, second.status) == ("COMPLETED", "SCHED")
        site.clock.advance(2)
        assert second.status == "RUN"


def test_guest_does_not_see_the_modeled_scripts(tmp_path):
    text = '[[resource.config]]\nhosts = "n[1-2]"\ncores = "0"\n[pytest-flux]\nepilog = "2m"\nhousekeeping = "1m"\n'
    (tmp_path / "site.toml").write_text(text)
    with pytest_flux.start(cluster=tmp_path / "site.toml", role="guest", clock="manual", broker="embedded") as site:
        written = json.loads(site.run("flux config get", check=True).stdout)
        assert "job-manager" not in written
        site.owner.rpc("config.load", written)
        job = site.submit_mock("10s")
        site.clock.advance("1m")
        assert job.state == "CLEANUP"


def test_queue_wait_starts_after_the_dependencies():
    with start({"queue-wait": "10m"}) as site:
        first = site.submit_mock("1m")
        second = site.submit_mock("1m", dependency=f"afterok:{first}")
        site.wait_all()
        assert second.info()["t_run"] - first.info()["t_inactive"] == pytest.approx(600, abs=1)


def test_queue_wait_is_neither_shortened_nor_repeated():
    with start({"queue-wait": "10m"}) as site:
        job = site.submit_mock("1h")
        site.clock.advance("5m")
        site.stop_queue()
        site.start_queue()
        site.client.jobs.urgency(job.id, 31)
        site.clock.advance("4m")
        assert job.state == "SCHED"
        assert "waiting for the site's queue-wait of 10m" in job.story()
        site.clock.advance("2m")
        assert job.runtime == timedelta(minutes=1)


def test_canceled_job_leaves_no_timer():
    with start({"queue-wait": "10m"}) as site:
        site.submit_mock("1h").cancel()
        assert site.clock.next_event() is None


def test_other_users_do_not_wait():
    with start({"queue-wait": "10m"}) as site:
        assert {job.state for job in site.other_users.fill()} == {"RUN"}


@pytest.mark.slow
def test_steps_do_not_wait():
    with start({"queue-wait": "10m"}) as site:
        site.run("flux batch -n1 --output=none --wrap flux run true", check=True)
        [job] = site.wait_all()
        assert job.info()["t_run"] - job.info()["t_submit"] == pytest.approx(600, abs=1)
        assert job.runtime < timedelta(minutes=1)
