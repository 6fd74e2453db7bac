"""What the KVS shows of jobs to those who read it directly."""

from __future__ import annotations

import errno
import os

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.client.kvs import Kvs
from pytest_flux.embedded.broker.kvs.tree import WAITCREATE, WATCH, WATCH_APPEND, WATCH_FULL, WATCH_INITIAL_SENTINEL
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import encode_event, make_event
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.job_state import RUN
from pytest_flux.protocol.treeobj import decode_treeobj
from tests.parity.instances import Engine, eventually

WAIT = 10.0


def test_eventlog_and_output_of_a_running_job_are_readable_in_the_kvs(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The instance is new: an embedded broker writes nothing to the KVS until it is first read or watched."""
    command = ["sh", "-c", "echo hello; exec sleep 1000"]
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        jobid = flux.jobs.submit(from_command(command, environment={"PATH": os.environ["PATH"]}))
        eventually(lambda: state_of(flux, jobid) == RUN, "the job runs")
        eventually(lambda: "hello" in read(flux, kvs_key(jobid, "guest.output")), "its output is in the KVS")
        assert '"name":"alloc"' in read(flux, kvs_key(jobid, "eventlog"))
        version = Kvs(flux).getroot()["rootseq"]
        waiting = flux.rpc("kvs.wait-version", {"rootseq": version + 1, "namespace": "primary"}, timeout=WAIT)
        flux.jobs.cancel(jobid)
        assert waiting.get()["rootseq"] > version


def state_of(flux: Flux, jobid: int) -> int:
    state: int = flux.rpc("job-list.list-id", {"id": jobid, "attrs": ["state"]}, timeout=WAIT).get()["job"]["state"]
    return state


def read(flux: Flux, key: str) -> str:
    try:
        return Kvs(flux).get_text(key)
    except FluxError:
        return ""


def test_watcher_that_comes_before_the_job_runs(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        spec = from_command(["true"], environment={"PATH": os.environ["PATH"]})
        jobid = flux.jobs.submit(spec, urgency=0)
        wanted = {"namespace": f"job-{jobid}", "key": "exec.eventlog", "flags": WATCH | WAITCREATE}
        events = flux.rpc("kvs-watch.lookup", wanted, streaming=True, timeout=WAIT)
        flux.rpc("job-manager.urgency", {"id": jobid, "urgency": 16}, timeout=WAIT).get()
        assert b"init" in decode_treeobj(events.get()["val"]).value()


@pytest.mark.slow
def test_watcher_added_while_a_job_progresses_misses_no_event(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        for _ in range(20):
            jobid = flux.jobs.submit(from_command(["sleep", "inf"], environment={"PATH": os.environ["PATH"]}))
            flux.jobs.wait_event(jobid, "shell.start", path="guest.exec.eventlog", timeout=WAIT)
            flux.jobs.cancel(jobid)
            flux.jobs.wait_event(jobid, "clean", timeout=WAIT)


@pytest.mark.slow
def test_one_transaction_commits_10000_keys(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """flux-core's own stress test uses the same number of keys."""
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        transaction = Kvs(flux).transaction()
        for number in range(10_000):
            transaction.put(f"test.a.b.c.large.key{number}", str(number))
        transaction.commit()
        assert len(Kvs(flux).ls("test.a.b.c.large")) == 10_000


def test_waitcreate_watch_fails_if_its_second_lookup_finds_no_key(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A commit to the watched key triggers the second lookup. With WATCH_FULL, a commit to any key does."""
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    marked = WATCH | WAITCREATE | WATCH_APPEND | WATCH_INITIAL_SENTINEL
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        watches = [
            flux.rpc(
                "kvs-watch.lookup",
                {"namespace": "primary", "key": "late", "flags": flags},
                streaming=True,
                timeout=WAIT,
            )
            for flags in (marked, marked | WATCH_FULL)
        ]
        # The marks say that both have looked, and found nothing.
        assert [watch.get() for watch in watches] == [{}, {}]
        Kvs(flux).put("other", "1")
        with pytest.raises(FluxError) as caught:
            watches[1].get()
        assert caught.value.errnum == errno.ENOENT
        Kvs(flux).put("late", "1")
        assert decode_treeobj(watches[0].get()["val"]).value() == b"1"


@pytest.mark.parametrize(
    ("path", "last_event"), [("eventlog", "start"), ("guest.exec.eventlog", "shell.start"), ("guest.output", "data")]
)
def test_overwriting_a_log_fails_its_watcher(engine, monkeypatch, tmp_path, path, last_event):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    command = ["sh", "-c", 'echo hello; touch "$0"; exec sleep 1000', str(tmp_path / "started")]
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        jobid = flux.jobs.submit(from_command(command, environment={"PATH": os.environ["PATH"]}))
        # Wait without reading the KVS, so that an embedded broker stores all events so far in one blob.
        eventually((tmp_path / "started").exists, "the task runs")
        events = flux.jobs.watch(jobid, path, wait=True, timeout=WAIT)
        assert last_event in (event["name"] for event in events)
        if path == "eventlog":
            kvs, key = Kvs(flux), kvs_key(jobid, path)
        else:
            kvs, key = Kvs(flux, namespace=f"job-{jobid}"), path.removeprefix("guest.")
        kvs.put(key, kvs.get(key).replace(b":", b": ", 1))
        with pytest.raises(FluxError) as caught:
            list(events)
        assert caught.value.errnum == errno.EINVAL


def test_overwriting_the_only_blob_of_a_custom_log_goes_unnoticed(engine, monkeypatch):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    first, replacement, second = (
        encode_event(make_event(name, {"text": "x" * 100}, timestamp=1.0)) for name in "abc"
    )
    with pytest_flux.start(size=1, broker=engine.name) as instance, Flux(instance.uri) as flux:
        jobid = flux.jobs.submit(from_command(["true"]), urgency=0)
        key = kvs_key(jobid, "custom")
        Kvs(flux).put(key, first)
        events = flux.jobs.watch(jobid, "custom", timeout=WAIT)
        assert next(events)["name"] == "a"
        Kvs(flux).put(key, replacement)
        Kvs(flux).append(key, second)
        assert next(events)["name"] == "c"
