"""What banks do to jobs. The recordings in test_recorded.py show the same rules on flux-accounting itself."""

from __future__ import annotations

import json
import os
import pwd
from collections import Counter

import pytest

from pytest_flux import FluxError
from pytest_flux.embedded.broker.guests.bank_limits import Demand, Usage
from pytest_flux.protocol.banks import Bank
from pytest_flux.protocol.job_state import RUN, SCHED
from tests.embedded.broker.guests.banks.conftest import BANKS
from tests.embedded.pedantic.printed import find_reports

RUNNING, RESOURCES = "max-running-jobs-user-limit", "max-resources-user-limit"


def run(site, runtime="10m", **how):
    job = site.submit_mock(runtime, **how)
    job.wait("RUN")
    return job


def held_by(job):
    return job.info().get("dependencies", [])


def update(site, job, **values):
    updates = {f"attributes.system.{name}": value for name, value in values.items()}
    site.rpc("job-manager.update", {"id": job.id, "updates": updates})


@pytest.mark.slow
def test_the_default_bank_and_project_are_filled_in(start):
    site = start()
    job = run(site)
    assert (job.info()["bank"], job.info()["project"], job.info()["priority"]) == ("lab", "*", 50000)
    assert run(site, bank="physics", urgency=3).info()["priority"] == 37000


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_submissions_are_checked(start, role):
    site = start(role=role)
    for how, text in (
        ({"bank": "nosuch"}, f"cannot find user/bank or user/default bank entry for uid: {os.getuid()}"),
        ({"bank": "physics", "queue": "pdebug"}, 'queue "pdebug" not valid for user; valid queues for user: pbatch'),
        ({"attributes": {"project": "x"}}, 'project "x" not valid for user'),
        ({"attributes": {"bank": 7}}, "unable to unpack bank arg"),
        ({"bank": "physics", "nodes": 2}, "greater than max resources limits"),
    ):
        with pytest.raises(FluxError, match=text):
            site.submit_mock("1m", **how)
    assert site.jobs == []


def test_a_disabled_bank_is_rejected(start):
    with pytest.raises(FluxError, match="has been disabled"):
        start("[banks.old]\nactive = false").submit_mock("1m")


@pytest.mark.slow
def test_active_jobs_are_limited_for_each_bank(start):
    site = start()
    jobs = [site.submit_mock("1m", urgency="hold") for _ in range(7)]
    with pytest.raises(FluxError, match="user has max active jobs"):
        site.submit_mock("1m")
    other = site.submit_mock("1m", bank="physics", urgency="hold")
    with pytest.raises(FluxError, match="already at max-active-jobs"):
        update(site, other, bank="lab")
    update(site, jobs[0], bank="physics")
    assert jobs[0].info()["bank"] == "physics"
    site.submit_mock("1m", urgency="hold")
    jobs[1].cancel()
    assert run(site).info()["bank"] == "lab"


def test_held_jobs_run_one_after_the_other(start):
    site = start()
    first = run(site, bank="physics")
    second, canceled, third = (site.submit_mock("10m", bank="physics") for _ in range(3))
    assert (second.state, held_by(second)) == ("DEPEND", [RUNNING, RESOURCES])
    canceled.cancel()
    assert held_by(second) == [RUNNING, RESOURCES]
    site.wait_all()
    starts = [job.info()["t_run"] - first.info()["t_run"] for job in (second, third)]
    assert starts == pytest.approx([600, 1200], abs=1)


@pytest.mark.parametrize(
    ("banks", "dependency"),
    [
        ("[banks.a]\nmax_running_jobs = 1", RUNNING),
        ("[banks.a]\nmax_nodes = 1", RESOURCES),
        ("[banks.a]\nmax_cores = 1", RESOURCES),
        ("[banks.a]\n[bank-queues.pbatch]\nmax_running_jobs = 1", "max-run-jobs-queue"),
        ("[banks.a]\n[bank-queues.pbatch]\nmax_nodes_per_assoc = 1", "max-resources-queue"),
    ],
)
def test_limits_on_running_jobs(start, banks, dependency):
    site = start(banks)
    first, second = run(site), site.submit_mock("1m")
    assert held_by(second) == [dependency]
    assert held_by(site.submit_mock("1m", queue="pdebug")) == ([] if "queue" in dependency else [dependency])
    first.cancel()
    second.wait("RUN")


@pytest.mark.parametrize(
    ("limit", "dependency"),
    [
        ("max_sched_jobs", "max-sched-jobs-user-limit"),
        ("[bank-queues.pbatch]\nmax_sched_jobs", "max-sched-jobs-queue-limit"),
        ("[bank-queues.pbatch]\nmax_sched_nodes_per_assoc", "max-sched-nodes-queue-limit"),
        ("[bank-queues.pbatch]\nmax_sched_cores_per_assoc", "max-sched-cores-queue-limit"),
    ],
)
def test_limits_on_waiting_jobs(start, limit, dependency):
    site = start(f"[banks.a]\n{limit} = 1")
    site.stop_queue()
    first, second, third = (site.submit_mock("1m") for _ in range(3))
    assert [held_by(job) for job in (first, second, third)] == [[], [dependency], [dependency]]
    first.cancel()
    second.wait("SCHED")
    assert third.state == "DEPEND"
    site.start_queue()
    site.wait_all()
    assert third.wait() == "COMPLETED"


def declaring(version, limit):
    declared = f'pytest-flux.flux-version = "{version}"' if version else ""
    return f"{declared}\n[banks.a]\n[bank-queues.pbatch]\n{limit}"


@pytest.mark.parametrize("unit", ["nodes", "cores"])
@pytest.mark.parametrize(("version", "counts"), [(None, True), ("0.90.0", True), ("0.89.0", False)])
def test_running_jobs_count_against_the_scheduled_resources(start, unit, version, counts):
    site = start(declaring(version, f"max_sched_{unit}_per_assoc = 1"))
    run(site)
    assert held_by(site.submit_mock("1m")) == [f"max-sched-{unit}-queue-limit"] * counts


@pytest.mark.parametrize(
    ("version", "column", "is_rejected"),
    [
        (None, "max_sched_nodes_per_assoc", True),
        (None, "max_nodes_per_assoc", True),
        ("0.90.0", "max_sched_nodes_per_assoc", False),
        ("0.90.0", "max_nodes_per_assoc", True),
        ("0.91.0", "max_sched_nodes_per_assoc", True),
    ],
)
def test_a_job_with_more_nodes_than_its_queue_allows(start, version, column, is_rejected):
    site = start(declaring(version, f"{column} = 1"))
    assert ("limit configured for queue (1 node" in site.run("flux submit -N2 --mock=1m").stderr) == is_rejected
    assert find_reports(site.log) == []


def test_a_limit_that_the_declared_release_ignores_is_reported(start):
    site = start(declaring("0.91.0", "max_nodes_per_assoc = 1"))
    run(site, nodes=2)
    assert held_by(site.submit_mock("1m")) == []
    (report,) = find_reports(site.log)
    assert "bank-queues.pbatch.max_nodes_per_assoc has no effect" in report


@pytest.mark.parametrize(("version", "is_held"), [("0.88.0", False), ("0.89.0", True)])
def test_waiting_jobs_count_against_the_nodes_of_a_queue(start, version, is_held):
    site = start(declaring(version, "max_nodes_per_assoc = 1"))
    site.submit_mock("1m", urgency="hold")
    assert held_by(site.submit_mock("1m")) == ["max-resources-queue"] * is_held


@pytest.mark.parametrize(("version", "released"), [("0.90.0", 1), ("0.89.0", 0)])
def test_held_jobs_are_released_by_priority(start, version, released):
    site = start(declaring(version, "max_running_jobs = 1"))
    first, held = run(site), [site.submit_mock("1m"), site.submit_mock("1m")]
    site.rpc("job-manager.urgency", {"id": held[0].id, "urgency": 10})
    first.cancel()
    held[released].wait("RUN")
    assert held[1 - released].state == "DEPEND"


@pytest.mark.parametrize(("version", "expected"), [(None, []), ("0.89.0", ["max-run-jobs-queue"])])
def test_a_held_job_gets_the_limits_of_its_new_queue(start, version, expected):
    site = start(declaring(version, "max_running_jobs = 1"))
    run(site)
    held = site.submit_mock("1m")
    update(site, held, queue="pdebug")
    assert held_by(held) == expected


@pytest.mark.parametrize(("version", "priority"), [(None, 1), ("0.90.0", 0)])
def test_the_lowest_priority(start, version, priority):
    job = start(declaring(version, "priority = -9")).submit_mock("1m")
    job.wait("SCHED")
    assert job.info()["priority"] == priority


@pytest.mark.parametrize(
    ("version", "present", "absent"),
    [(None, "max_cores", "max_time_per_job"), ("0.88.0", "max_time_per_job", "max_cores")],
)
def test_the_columns_of_a_queue(start, version, present, absent):
    answer = start(declaring(version, "")).rpc("accounting.list_queues", {"format": "", "json": True})
    (row,) = json.loads(answer["list_queues"])
    assert (present in row, absent in row) == (True, False)


def test_updates_are_checked(start):
    site = start()
    large = site.submit_mock("1m", nodes=2, urgency="hold")
    small = site.submit_mock("1m", bank="physics", urgency="hold")
    for job, values, text in (
        (large, {"bank": "nosuch"}, "cannot find flux-accounting entry"),
        (large, {"bank": "physics"}, "greater than max resources"),
        (small, {"queue": "pdebug"}, "queue not valid for user: pdebug"),
    ):
        with pytest.raises(FluxError, match=text):
            update(site, job, **values)
    assert (large.info()["bank"], small.info()["queue"]) == ("lab", "pbatch")


def test_without_banks_the_bank_cannot_be_updated(start):
    site = start("")
    with pytest.raises(FluxError, match=r"update of attributes\.system\.bank not supported"):
        update(site, site.submit_mock("1m", urgency="hold"), bank="lab")


def test_fairshare_and_queue_set_the_priority(start):
    site = start("[banks.a]\nfairshare = 0.25\n[bank-queues.pdebug]\npriority = 2")
    assert [run(site, queue=queue).info()["priority"] for queue in ("pbatch", "pdebug")] == [25000, 45000]


def test_limits_survive_a_restart_of_the_job_manager(start):
    site = start("[banks.a]\nmax_active_jobs = 2\nmax_sched_jobs = 1")
    waiting, held = site.submit_mock("1m", urgency="hold"), site.submit_mock("1m")
    site.rpc("module.remove", {"name": "job-manager"})
    site.rpc("module.load", {"path": "job-manager", "args": []})
    with pytest.raises(FluxError, match="max active jobs"):
        site.submit_mock("1m")
    assert held.state == "DEPEND"
    waiting.cancel()
    held.wait("RUN")


def test_a_new_configuration_releases_jobs(start):
    site = start("[banks.a]\nmax_running_jobs = 1")
    run(site)
    held = site.submit_mock("1m")
    site.rpc("config.load", {**site.rpc("config.get", {}), "banks": {"a": {"max_running_jobs": 2}}})
    held.wait("RUN")


@pytest.mark.parametrize("role", ["owner", "guest"])
def test_banks_are_not_part_of_the_visible_configuration(start, role):
    site = start("[banks.a]\n[bank-queues.pbatch]\npriority = 1", role=role)
    config = site.rpc("config.get", {})
    assert "queues" in config
    assert not config.keys() & {"banks", "bank-queues"}
    site.owner.rpc("config.load", {**config, "extra": {"a": 1}})
    assert "pbatch" in site.rpc("accounting.list_queues", {"format": ""})["list_queues"]
    assert run(site).info()["priority"] == 60000


def test_a_backlog_is_not_searched_for_each_job():
    usage, demand, calls, released = Usage(Bank("a", max_running_jobs=2), {}), Demand("", 1, 1), Counter(), []
    usage.count(demand, RUN, 1)
    for jobid in range(1000):
        usage.hold(jobid, demand, [RUNNING])
    exceeded = usage.exceeded
    usage.exceeded = lambda *arguments: calls.update(["exceeded"]) or exceeded(*arguments)
    usage.release(lambda jobid, _: released.append(jobid))
    assert released == [0]
    assert calls["exceeded"] < 5


def test_view_user_answers_with_the_file_for_whoever_runs_the_test(start):
    name, site = pwd.getpwuid(os.getuid()).pw_name, start()
    answer = site.rpc("accounting.view_user", {"username": name, "format": ""})["view_user"]
    assert json.loads(answer) == [
        {**row, "username": name, "userid": os.getuid()} for row in json.loads(BANKS.read_text())
    ]
    for request, text in (
        ({"username": "nobody-else", "format": ""}, "user nobody-else not found"),
        ({"format": ""}, "missing key in payload: 'username'"),
        ({"username": name, "format": "{bank:999999999}"}, "exceeds the limit"),
        ({"username": name, "format": "{bank.__class__}"}, "Invalid column name"),
        ({"username": name, "format": "", "fields": 3}, "AttributeError"),
    ):
        with pytest.raises(FluxError, match=text):
            site.rpc("accounting.view_user", request)


def test_a_substitute_for_flux_account_comes_first(start, tmp_path):
    (tmp_path / "flux-account").write_text("#!/bin/sh\necho substitute\n")
    (tmp_path / "flux-account").chmod(0o755)
    assert start().run(f"FLUX_EXEC_PATH_PREPEND={tmp_path} flux account view-bank root").stdout == "substitute\n"


@pytest.mark.parametrize("reaches_sched", [False, True])
def test_released_jobs_count_once_against_the_limit_on_waiting_jobs(reaches_sched):
    """With a limit of 2, two of four held jobs are released, whether they reach SCHED or stay in DEPEND."""
    usage, demand, removed = Usage(Bank("a", max_sched_jobs=2), {}), Demand("", 1, 1), []

    def remove(jobid, _):
        removed.append(jobid)
        if reaches_sched:
            usage.count(demand, SCHED, 1)

    for jobid in range(4):
        usage.hold(jobid, demand, ["max-sched-jobs-user-limit"])
    usage.release(remove)
    assert removed == [0, 1]
