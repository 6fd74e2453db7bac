"""Prologs and housekeeping on fake nodes."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from pytest_flux.faults import lose
from tests.embedded.broker.exec.fake_sites import start, start_plain


def test_node_that_is_lost_during_the_prolog(tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    manager = {"plugins": [{"load": "perilog.so"}], "prolog": {"command": ["cat", str(fifo)]}}
    with start(tmp_path, conf={"job-manager": manager}) as instance:
        job = instance.submit(["true"], nodes=2)
        job.wait_event("prolog-start")
        instance.faults.add(lose(rank=1, lasts=None))
        fifo.write_text("")
        assert job.wait_event("exception")["context"]["note"] == "node failure on debug2 (rank 1)"


@pytest.mark.slow
def test_prolog_and_housekeeping_run_once_for_each_node(tmp_path: Path) -> None:
    def script(name: str) -> list[str]:
        return ["sh", "-c", f"echo $HOSTNAME >>{tmp_path}/{name}"]

    manager = {
        "plugins": [{"load": "perilog.so"}],
        "prolog": {"command": script("prolog"), "per-rank": True},
        "housekeeping": {"command": script("housekeeping")},
    }
    with start(tmp_path, conf={"job-manager": manager}) as instance:
        how = {"queue": "gpu", "nodes": 100, "exclusive": True}
        first, second = (instance.submit_mock(0.01, urgency=urgency, **how) for urgency in (16, 0))
        assert first.wait() == 0
        hosts = sorted(f"gpu{number}" for number in range(1, 101))
        assert sorted((tmp_path / "prolog").read_text().split()) == hosts
        instance.rpc("config.load", {**instance.rpc("config.get"), "job-manager": {}})
        instance.client.jobs.urgency(second.id, 16)
        assert second.wait() == 0
        assert sorted((tmp_path / "housekeeping").read_text().split()) == hosts


@pytest.mark.slow
@pytest.mark.parametrize(("slow", "result"), [("none", "COMPLETED"), ("gpu1", "FAILED"), ("gpu100", "FAILED")])
def test_the_timeout_of_a_prolog_starts_with_the_turn_of_each_node(tmp_path, slow, result):
    command = ["sh", "-c", f"if [ $HOSTNAME = {slow} ]; then exec sleep 1000; else exec sleep 600; fi"]
    manager = {
        "plugins": [{"load": "perilog.so"}],
        "prolog": {"command": command, "per-rank": True, "timeout": "15m"},
    }
    with start(tmp_path, conf={"job-manager": manager}, clock="manual") as instance:
        job = instance.submit_mock(1, queue="gpu", nodes=100)
        instance.wait_all()
        assert job.wait() == result
        assert instance.log.count("ran on 64 fake nodes at a time") == 1
        drained = instance.run("flux resource drain -no {nodelist}", check=True).stdout.split()
        assert drained == ([] if slow == "none" else [slow])


@pytest.mark.slow
def test_housekeeping_releases_a_node_while_many_others_are_busy(tmp_path):
    table = {"command": ["sh", "-c", "case $HOSTNAME in n[1-9]|n??) exec sleep 600; esac"], "release-after": "0s"}
    with start_plain(tmp_path, 300, conf={"job-manager": {"housekeeping": table}}) as instance:
        instance.submit_mock(1, nodes=300)
        job = instance.submit_mock("1h")
        instance.clock.run_until(lambda: job.state == "RUN", limit="5m")
        assert list(job.ranks) == [0]


def prolog(*command, **settings):
    table = {"command": [*command], "per-rank": True} | {
        key.replace("_", "-"): each for key, each in settings.items()
    }
    return {"job-manager": {"plugins": [{"load": "perilog.so"}], "prolog": table}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "drained"),
    [
        ("exec sleep 9999", "0-139"),
        ("trap '' TERM; exec sleep 9999", "0-139"),
        ("case $HOSTNAME in n0|n139) exec sleep 9999; esac; exec sleep 40", "0,139"),
        ("case $HOSTNAME in n0) exec sleep 9999;; n139) exit 1; esac; exec sleep 40", "0,139"),
        ("trap '' TERM; case $HOSTNAME in n0|n70) exec sleep 9999; esac; exec sleep 40", "0,70"),
    ],
)
@pytest.mark.heavy
def test_a_timeout_drains_the_same_nodes_as_if_all_ran_together(tmp_path, script, drained):
    with start_plain(tmp_path, 140, conf=prolog("sh", "-c", script, timeout="1m", kill_timeout=300.0)) as instance:
        job = instance.submit_mock(1, nodes=140)
        instance.clock.run_until(lambda: job.state == "INACTIVE", limit="20m")
        assert (job.status, list(instance.rpc("resource.status")["drain"])) == ("FAILED", [drained])


@pytest.mark.parametrize(("per_rank", "rank", "status"), [(True, 0, "FAILED"), (False, 1, "COMPLETED")])
def test_the_node_with_the_broker_is_lost_during_the_prolog(tmp_path, per_rank, rank, status):
    with start_plain(tmp_path, 2, conf=prolog("sleep", "600", per_rank=per_rank)) as instance:
        instance.faults.add(lose(rank=0, at="1m", lasts="1m"))
        job = instance.submit_mock(1, requires=f"rank:{rank}")
        instance.wait_all()
        start, end = (job.wait_event(f"prolog-{name}")["timestamp"] for name in ("start", "finish"))
        assert (job.status, round((end - start) / 60)) == (status, 1 if per_rank else 10)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 2000])
def test_nodes_are_lost_during_the_prolog(tmp_path, nodes):
    with start_plain(tmp_path, nodes + 1, conf=prolog("sleep", "600")) as instance:
        instance.faults.add(lose(rank=f"1-{nodes}" if nodes > 1 else 1, at="1m", lasts="1m"))
        job = instance.submit_mock(1, nodes=nodes, requires="not rank:0")
        dependent = instance.submit_mock(1, dependency=f"afterstart:{job.id}")
        instance.wait_all()
        assert job.status == dependent.status == "FAILED"


@pytest.mark.slow
def test_a_cancellation_reaches_the_prolog_of_all_nodes(tmp_path):
    with start_plain(tmp_path, 2000, conf=prolog("sleep", "600")) as instance:
        job = instance.submit_mock(1, nodes=2000)
        job.wait_event("prolog-start")
        assert "RUN, waiting for its prolog on ranks 0-1999" in job.story()
        job.cancel()
        instance.wait_all()
        assert (job.status, instance.rpc("resource.status")["drain"]) == ("CANCELED", {})


@pytest.mark.slow
@pytest.mark.parametrize("name", ["TERM", "USR1"])
def test_a_signal_reaches_the_housekeeping_of_all_nodes(tmp_path, name):
    with start_plain(tmp_path, 70, conf={"job-manager": {"housekeeping": {"command": ["sleep", "600"]}}}) as instance:
        first, second = (instance.submit_mock(1, nodes=70) for _ in range(2))
        instance.clock.run_until(lambda: first.state == "INACTIVE")
        instance.run(f"flux housekeeping kill --all -s {getattr(signal, 'SIG' + name):d}", check=True)
        instance.clock.run_until(lambda: second.state == "RUN", limit="5m")


@pytest.mark.slow
def test_killing_the_housekeeping_of_a_waiting_node_releases_it(tmp_path):
    table = {"command": ["sleep", "600"], "release-after": "0s"}
    with start_plain(tmp_path, 70, conf={"job-manager": {"housekeeping": table}}) as instance:
        first, second = instance.submit_mock(1, nodes=70), instance.submit_mock("1h")
        instance.clock.run_until(lambda: first.state == "INACTIVE")
        instance.run("flux housekeeping kill -t 69", check=True)
        instance.clock.run_until(lambda: second.state == "RUN", limit="5m")
        assert list(second.ranks) == [69]


@pytest.mark.slow
def test_a_prolog_that_cannot_start_on_many_nodes(tmp_path):
    with start_plain(tmp_path, 2000) as instance:
        instance.run("flux jobtap load perilog.so", check=True)
        instance.rpc("config.load", instance.rpc("config.get") | prolog("/nonexistent"))
        assert instance.submit_mock(1, nodes=2000).wait() == "FAILED"
        assert list(instance.rpc("resource.status")["drain"]) == ["0-1999"]


@pytest.mark.slow
def test_a_cancellation_drains_only_the_nodes_whose_prolog_has_timed_out(tmp_path):
    with start_plain(tmp_path, 140, conf=prolog("sleep", "9999", timeout="1m")) as instance:
        job = instance.submit_mock(1, nodes=140)
        instance.clock.advance("90s")
        job.cancel()
        instance.wait_all()
        assert list(instance.rpc("resource.status")["drain"]) == ["0-63"]


def test_a_lost_node_ends_its_housekeeping_without_job_exec(tmp_path):
    with start_plain(tmp_path, 2, conf={"job-manager": {"housekeeping": {"command": ["sleep", "600"]}}}) as instance:
        job = instance.submit_mock(1, requires="rank:1")
        instance.clock.run_until(lambda: job.state == "INACTIVE")
        instance.run("flux module remove job-exec", check=True)
        assert instance.run("flux housekeeping list -no {ranks}", check=True).stdout.split() == ["1"]
        instance.faults.add(lose(rank=1, lasts=None))
        assert instance.run("flux housekeeping list -no {ranks}", check=True).stdout == ""
