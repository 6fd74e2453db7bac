"""Prologs and epilogs."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux import FluxError, FluxInstance, Job
from tests.parity.instances import Engine

Configure = Callable[..., None]

# The validator of flux-core is a process that would outlive the test that starts it.
NO_WORKERS = {"ingest": {"validator": {"disable": True}}}


@pytest.fixture(scope="module")
def instance(engine: Engine) -> Iterator[FluxInstance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        conf = {"job-manager": {"plugins": [{"load": "perilog.so"}]}, **NO_WORKERS}
        with pytest_flux.start(hosts="n[0-1]", broker=engine.name, conf=conf) as started:
            yield started


@pytest.fixture
def configure(instance: FluxInstance) -> Iterator[Configure]:
    yield lambda **tables: instance.rpc("config.load", {"job-manager": tables, **NO_WORKERS})
    instance.rpc("resource.undrain", {"targets": "0-1", "mode": "overwrite"})


def script(text: str, **more: object) -> dict[str, object]:
    return {"command": ["sh", "-c", text], "per-rank": True, **{k.replace("_", "-"): v for k, v in more.items()}}


def events_after_alloc(instance: FluxInstance, job: Job) -> list[dict[str, Any]]:
    job.wait_event("clean")
    events = list(instance.client.jobs.watch(job.id))
    return events[[event["name"] for event in events].index("alloc") + 1 :]


def names(events: list[dict[str, Any]]) -> str:
    return " ".join(event["name"] for event in events if event["name"] != "release")


def context(events: list[dict[str, Any]], name: str) -> dict[str, Any]:
    return next(event["context"] for event in events if event["name"] == name)


def drained(instance: FluxInstance) -> dict[str, str]:
    return {ranks: entry["reason"] for ranks, entry in instance.rpc("resource.status")["drain"].items()}


def test_scripts_run_around_the_tasks(instance: FluxInstance, configure: Configure, tmp_path: Path) -> None:
    log = tmp_path / "log"
    configure(
        prolog=script(f"echo prolog $FLUX_JOB_ID $FLUX_JOB_RANKS $FLUX_JOB_USERID >>{log}"),
        epilog=script(f"echo epilog >>{log}", per_rank=False),
    )
    job = instance.submit(["sh", "-c", f"echo task >>{log}"], nodes=2)
    events = events_after_alloc(instance, job)
    assert names(events) == "prolog-start prolog-finish start finish epilog-start epilog-finish free clean"
    assert context(events, "prolog-finish") == {"description": "job-manager.prolog", "status": 0}
    first, *others = log.read_text().splitlines()
    _, job_id, ranks, user = first.split()
    assert (instance.job(job_id).id, ranks, int(user)) == (job.id, "0-1", os.getuid())
    assert others == [first, "task", "task", "epilog"]


def test_failed_prolog(instance: FluxInstance, configure: Configure, tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "epilog")
    configure(
        prolog=script('case $FLUX_URI in *-1) echo "no disk" >&2; exit 3;; esac'),
        epilog=script(f"echo ran >{fifo}", per_rank=False),
    )
    job = instance.submit(["true"], nodes=2)
    events = events_after_alloc(instance, job)
    assert names(events) == "prolog-start epilog-start exception prolog-finish free clean"
    exception = context(events, "exception")
    assert (exception["type"], exception["severity"]) == ("prolog", 0)
    assert exception["note"] == "prolog exited with code=3 on n1 (rank 1)"
    assert fifo.read_text() == "ran\n"
    assert list(drained(instance)) == ["1"]
    assert drained(instance)["1"].startswith("prolog failed for job ")
    assert "prolog: n1 (rank 1): stderr: no disk" in instance.run("flux dmesg", text=True).stdout


def test_failed_epilog_does_not_fail_the_job(instance: FluxInstance, configure: Configure) -> None:
    configure(epilog={"command": ["/no-such-path"], "per-rank": True})
    job = instance.submit(["true"], nodes=2)
    exception = context(events_after_alloc(instance, job), "exception")
    assert (exception["severity"], exception["note"]) == (2, "epilog exited with code=127 on n[0-1] (rank 0-1)")
    assert job.status == "COMPLETED"
    assert list(drained(instance)) == ["0-1"]


def test_cancel_stops_the_prolog(instance: FluxInstance, configure: Configure, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "started")
    configure(prolog=script(f"echo >{tmp_path}/started; exec sleep 1000"), epilog=script("true"))
    job = instance.submit(["true"])
    (tmp_path / "started").read_text()
    [running] = instance.rpc("job-manager.jobtap-query", {"name": "perilog.so"})["procs"].values()
    assert (running["name"], running["state"], running["active"]) == ("prolog", "running", 1)
    job.cancel()
    events = events_after_alloc(instance, job)
    assert names(events) == "prolog-start exception epilog-start prolog-finish epilog-finish free clean"
    assert context(events, "prolog-finish")["status"] == 15
    assert drained(instance) == {}


def test_prolog_times_out(instance: FluxInstance, configure: Configure) -> None:
    configure(prolog=script("exec sleep 1000", timeout="0.3s"))
    events = events_after_alloc(instance, instance.submit(["true"], requires="rank:1"))
    assert context(events, "exception")["note"] == "prolog timed out on n1 (rank 1)"
    assert drained(instance)["1"].startswith("prolog timed out for job ")


def test_prolog_that_ignores_sigterm(instance: FluxInstance, configure: Configure, tmp_path: Path) -> None:
    os.mkfifo(fifo := tmp_path / "fifo")
    configure(prolog=script(f"trap '' TERM; echo >{fifo}; read line <{fifo}", kill_timeout=0.1))
    job = instance.submit(["true"], requires="rank:0")
    fifo.read_text()
    job.cancel()
    notes = [event["context"]["note"] for event in events_after_alloc(instance, job) if event["name"] == "exception"]
    fifo.write_text("\n")
    assert notes[-1] == "prolog canceled then timed out on n0 (rank 0)"
    assert drained(instance)["0"].startswith("prolog canceled then timed out for job ")


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"prolog": {}}, "[job-manager.prolog]: no command specified and exec.imp not defined"),
        ({"epilog": {"command": "true"}}, "[job-manager.epilog]: command must be an array"),
        ({"prolog": script("true", timeout="soon")}, "[job-manager.prolog]: invalid prolog timeout"),
        ({"prolog": script("true", per_node=True)}, "[job-manager.prolog]: 1 object item(s) left unpacked: per-node"),
        ({"perilog": {"log-ignore": ["("]}}, "error parsing log-ignore: Failed to compile regex: ("),
    ],
)
def test_invalid_configuration(configure: Configure, tables: dict[str, object], message: str) -> None:
    with pytest.raises(FluxError) as raised:
        configure(**tables)
    assert message in str(raised.value)


def test_plugin_is_removed_and_loaded(instance: FluxInstance, configure: Configure) -> None:
    configure(prolog=script("true"))
    instance.rpc("job-manager.jobtap", {"remove": "perilog*"})
    assert "prolog-start" not in names(events_after_alloc(instance, instance.submit(["true"])))
    instance.rpc("job-manager.jobtap", {"load": "perilog.so"})
    assert "prolog-start" in names(events_after_alloc(instance, instance.submit(["true"])))


@pytest.mark.parametrize(("ranks", "nodes", "status"), [("0-1", 2, 15), ("1", 1, 256)])
def test_a_job_that_lost_a_node_in_its_prolog_never_starts(engine, monkeypatch, tmp_path, ranks, nodes, status):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    os.mkfifo(gate := tmp_path / "gate")
    manager = {"plugins": [{"load": "perilog.so"}], "prolog": script(f"cat {gate}", per_rank=False)}
    with pytest_flux.start(2, broker=engine.name, conf={"job-manager": manager, **NO_WORKERS}) as instance:
        job = instance.submit(["true"], nodes=nodes, requires=f"rank:{ranks}")
        dependent = instance.submit(["true"], dependency=f"afterstart:{job.id}")
        job.wait_event("prolog-start")
        instance.brokers[1].kill()
        instance.rpc("resource.monitor-waitup", {"up": 1})
        gate.write_text("")
        events = events_after_alloc(instance, job)
        assert names(events) == "prolog-start prolog-finish exception finish free clean"
        assert context(events, "exception")["note"].endswith("(rank 1)")
        assert (context(events, "finish"), dependent.wait()) == ({"status": status}, "FAILED")
