"""What an instance remembers of its jobs when it comes again."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from pytest_flux.protocol.eventlog import decode_eventlog, encode_event
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.job_state import RUN, SCHED
from pytest_flux.protocol.signed_jobspec import sign_none
from tests.embedded.broker.jobs.played import encode, jobspec, played_instance


def test_restart(tmp_path: Path) -> None:
    """What is over is listed; what waited goes on; what ran is not run again."""
    with played_instance(tmp_path, ranks=1) as flux:
        done = flux.submit(jobspec(job={"name": "first"}))
        flux.wait_end(done)
        lost = flux.submit(jobspec("sleep", cores=4))
        flux.wait_state(lost, RUN)
        waiting, held = flux.submit(jobspec()), flux.submit(jobspec(), urgency=0)
        depending = flux.submit(jobspec(dependencies=[{"scheme": "afterok", "value": str(waiting)}]))
        flux.rpc("job-manager.queue-start", {"start": True, "all": False})
        before = flux.rpc("job-list.list-id", {"id": done, "attrs": ["all"]})
        events = flux.events(done)
        flux.manager.save()
        flux.settle()
    with played_instance(tmp_path, ranks=1) as flux:
        assert flux.rpc("job-list.list-id", {"id": done, "attrs": ["all"]}) == before
        assert flux.events(done) == events
        flux.wait_end(lost, waiting, depending)
        assert flux.executor.started == [waiting, depending]
        assert flux.job(lost).exception_type == "exec"
        assert flux.events(lost)[-4:] == ["exception", "release", "free", "clean"]
        assert "flux-restart" in flux.events(waiting)
        assert flux.job(held).state == 8
        assert flux.submit(jobspec()) > depending
        assert flux.rpc("job-manager.history.get", {"slice": "[:]"})["jobs"][1:] == [
            depending,
            held,
            waiting,
            lost,
            done,
        ]


def test_singletons(tmp_path: Path) -> None:
    """None waits for itself, nor for a job that ended with the broker, and they still run one after another."""
    alone = {"scheme": "singleton", "value": ""}
    some_day = {"scheme": "begin-time", "value": "4102444800"}
    with played_instance(tmp_path, ranks=1) as flux:
        later = flux.submit(jobspec(job={"name": "later"}, dependencies=[alone, some_day]))
        follower = flux.submit(jobspec("sleep", job={"name": "later"}))
        lost = flux.submit(jobspec("sleep", job={"name": "one"}))
        first, second = (flux.submit(jobspec("sleep", job={"name": "one"}, dependencies=[alone])) for _ in range(2))
        flux.wait_state(lost, RUN)
        flux.wait_state(follower, RUN)
        flux.settle()
    with played_instance(tmp_path, ranks=1) as flux:
        assert flux.job(later).dependencies == ["begin-time=4102444800.000"]
        flux.wait_end(lost)
        flux.wait_state(first, RUN)
        assert flux.job(second).dependencies == ["singleton"]
        flux.executor.end(first, 0)
        flux.wait_state(second, RUN)


def test_a_singleton_that_waited_for_a_job_that_is_gone(tmp_path: Path) -> None:
    """Nobody will say that the other has ended."""
    with played_instance(tmp_path) as flux:
        gone = flux.submit(jobspec("sleep", job={"name": "one"}))
        alone = flux.submit(jobspec(job={"name": "one"}, dependencies=[{"scheme": "singleton", "value": ""}]))
        flux.broker.subsystems.kvs.put(kvs_key(gone, "eventlog"), "nonsense\n")
        flux.broker.subsystems.kvs.settle()
    with played_instance(tmp_path) as flux:
        flux.wait_end(alone)
        assert flux.job(alone).succeeded


def test_jobs_that_wait_for_one_that_is_lost(tmp_path: Path) -> None:
    """They hear of its end as if the instance had not restarted."""
    with played_instance(tmp_path) as flux:
        lost = flux.submit(jobspec("sleep"))
        flux.wait_state(lost, RUN)
        ok, failed = (
            flux.submit(jobspec(dependencies=[{"scheme": scheme, "value": str(lost)}]))
            for scheme in ("afterok", "afternotok")
        )
        flux.settle()
    with played_instance(tmp_path) as flux:
        flux.wait_end(lost, ok, failed)
        assert flux.job(ok).exception_note == f"dependency after-success={lost} can never be satisfied"
        assert flux.job(failed).succeeded


def test_a_log_that_makes_no_sense(tmp_path: Path) -> None:
    """Costs that job, and no other."""
    with played_instance(tmp_path) as flux:
        good, bad = flux.submit(jobspec()), flux.submit(jobspec())
        flux.wait_end(good, bad)
        flux.broker.subsystems.kvs.put(kvs_key(bad, "eventlog"), "nonsense\n")
        flux.broker.subsystems.kvs.settle()
    with played_instance(tmp_path) as flux:
        assert list(flux.manager.table.inactive) == [good]


def test_a_log_from_before_flux_core_0_48(tmp_path: Path) -> None:
    """Submissions had no version, and there was no event "validate"."""
    with played_instance(tmp_path) as flux:
        job_id = flux.submit(jobspec())
        flux.wait_end(job_id)
        kvs, key = flux.broker.subsystems.kvs, kvs_key(job_id, "eventlog")
        events = [event for event in decode_eventlog(kvs.lookup(key).decode()) if event["name"] != "validate"]
        del events[0]["context"]["version"]
        kvs.put(key, "".join(map(encode_event, events)))
        kvs.settle()
    with played_instance(tmp_path) as flux:
        job = flux.manager.table.inactive[job_id]
        assert job.t_submit == job.t_depend > 0


@pytest.mark.parametrize("name", ["depend", "priority", "alloc", "finish", "clean"])
def test_a_log_with_a_gap(tmp_path: Path, name: str) -> None:
    """A commit has failed, on a full disk, and later ones have not. The job has run, and does not run again."""
    with played_instance(tmp_path) as flux:
        job_id = flux.submit(jobspec())
        flux.wait_end(job_id)
        kvs, key = flux.broker.subsystems.kvs, kvs_key(job_id, "eventlog")
        lines = kvs.lookup(key).splitlines(keepends=True)
        kvs.put(key, b"".join(line for line in lines if f'"{name}"'.encode() not in line))
        kvs.settle()
    with played_instance(tmp_path) as flux:
        flux.wait_end(job_id)
        assert not flux.executor.started


def test_a_job_that_was_invalidated(tmp_path: Path) -> None:
    """Nothing can be done with it, and it holds up nobody."""
    with played_instance(tmp_path) as flux:
        job_id = flux.submit(jobspec(), urgency=0)
        flux.rpc("job-manager.post-event.post", {"id": job_id, "name": "invalidate"})
        flux.settle()
    with played_instance(tmp_path) as flux:
        assert flux.manager.table.find(job_id) is None
        flux.wait_end(flux.submit(jobspec()))


def test_a_job_without_priority(tmp_path: Path) -> None:
    """The broker was killed before that event was in the KVS."""
    with played_instance(tmp_path) as flux:
        job_id = flux.submit(jobspec(), urgency=0)
        kvs, key = flux.broker.subsystems.kvs, kvs_key(job_id, "eventlog")
        lines = kvs.lookup(key).splitlines(keepends=True)
        assert b"priority" in lines[-1]
        kvs.put(key, b"".join(lines[:-1]))
        kvs.settle()
    with played_instance(tmp_path) as flux:
        flux.wait_state(job_id, SCHED)
        flux.rpc("job-manager.urgency", {"id": job_id, "urgency": 16})
        flux.wait_end(job_id)


@pytest.mark.parametrize("spec", [{"attributes": {"system": []}}, {}], ids=str)
def test_a_job_whose_environment_cannot_be_read(tmp_path: Path, spec: dict[str, Any]) -> None:
    """It fails, and says why; the next one runs."""
    with played_instance(tmp_path) as flux:
        bad = flux.submit(jobspec(), urgency=0)
        flux.broker.subsystems.kvs.put(kvs_key(bad, "J"), sign_none(encode(spec), os.getuid()))
        flux.broker.subsystems.kvs.settle()
    with played_instance(tmp_path) as flux:
        flux.manager.start.use(flux.broker.subsystems.executor)
        flux.rpc("job-manager.urgency", {"id": bad, "urgency": 16})
        flux.wait_end(bad)
        assert flux.job(bad).exception_note.startswith("job start failure: ")
        flux.manager.start.use(flux.executor)
        good = flux.submit(jobspec(cores=4, nodes=2))
        flux.wait_end(good)
        assert flux.job(good).succeeded


def test_the_reason_why_a_queue_is_stopped(tmp_path: Path) -> None:
    """The end of an instance stops all queues, for no reason that would matter later."""
    with played_instance(tmp_path) as flux:
        flux.rpc("job-manager.queue-start", {"start": False, "reason": "lunch", "all": False})
        flux.manager.settle(flux.broker.reactor.stop)
        flux.broker.reactor.run()
    with played_instance(tmp_path) as flux:
        assert flux.rpc("job-manager.queue-status", {}) == {"enable": True, "start": False, "stop_reason": "lunch"}
