"""Subsystems are created on first use. An instance must behave as if they had been there from its start."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.broker.subsystems import FIRST_BEAT
from pytest_flux.protocol import changes
from pytest_flux.protocol.eventlog import decode_eventlog
from tests.embedded.broker.running import start
from tests.findings.support import recorded


@pytest.mark.slow
def test_fake_nodes_outlast_a_new_configuration() -> None:
    done = start("-s1", "--conf=fake-resources.nnodes=10", "echo a.b=1 | flux config load && flux resource info")
    assert done.stdout == "10 Nodes, 640 Cores, 0 GPUs\n"


@pytest.mark.slow
def test_started_queues_outlast_a_new_configuration() -> None:
    site = '--conf={"fake-resources": {"nnodes": 2, "start-queues": true}, "queues": {"a": {}}}'
    done = start("-s1", site, "echo '[queues.a]' | flux config load && flux queue status")
    assert "Scheduling is started" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("case", ["unused", "used", "reloaded"])
def test_a_late_exclusion_needs_a_reload_of_the_module(case: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # After a few seconds, the watch for stuck tests would use the instance.
    monkeypatch.setattr("pytest_flux.plugin.features.stuck.progress.measure", lambda _: None)
    with recorded() as found, pytest_flux.start(2, broker="embedded") as instance:
        if case == "used":
            instance.rpc("resource.status")
        instance.rpc("config.load", {"resource": {"exclude": "1"}})
        if case == "reloaded":
            instance.rpc("module.remove", {"name": "resource"})
            instance.rpc("module.load", {"path": "resource", "args": []})
        assert instance.rpc("resource.status")["exclude"] == ("1" if case == "reloaded" else "")
    assert [finding.code for finding in found] == ["flux-pitfall"]


@pytest.mark.slow
def test_a_dump_that_is_requested_late_is_complete(tmp_path: Path) -> None:
    start("-s2", "flux", "setattr", "content.dump", f"{tmp_path}/dump.tar")
    with tarfile.open(tmp_path / "dump.tar") as archive:
        assert "resource/R" in archive.getnames()
        log = archive.extractfile("admin/eventlog")
        assert log is not None
        assert [event["name"] for event in decode_eventlog(log.read().decode())] == ["start", "finish"]


@pytest.mark.slow
def test_a_removed_heartbeat_does_not_start() -> None:
    with pytest_flux.start(size=1, broker="embedded") as instance:
        instance.rpc("module.remove", {"name": "heartbeat"})
        # The test is about a timer: the first heartbeat is due two seconds after the start.
        instance.run(["sleep", str(FIRST_BEAT + 0.1)], check=True)
        instance.rpc("module.load", {"path": "heartbeat", "args": ["period=30"]})
        assert instance.rpc("heartbeat.stats-get")["period"] == 30


def test_a_configured_heartbeat_starts_at_once() -> None:
    with pytest_flux.start(size=1, broker="embedded", conf={"heartbeat": {"period": "0.01s"}}) as instance:
        instance.run(["sleep", "0.05"], check=True)
        # A broker that wakes up late answers a waiting request before it runs its overdue timers.
        instance.rpc("broker.ping", {})
        assert instance.rpc("heartbeat.stats-get")["count"] > 0


@pytest.mark.since(changes.MODULE_SERVICE)
def test_kvs_without_merging(engine: str) -> None:
    with pytest_flux.start(size=1, broker=engine, personality="kvs") as instance:
        instance.rpc("module.remove", {"name": "kvs"})
        instance.rpc("module.load", {"path": "kvs", "args": ["transaction-merge=0"]})
        commit = {"namespace": "primary", "flags": 0, "ops": [{"key": "a", "flags": 0, "dirent": None}]}
        commits = [instance.client.rpc("kvs.commit", commit) for _ in range(20)]
        assert max(each.get()["rootseq"] for each in commits) >= 20
