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


def test_restart_keeps_finished_jobs_resumes_pending_jobs_and_fails_running_jobs(tmp_path: Path) -> None:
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


def test_singletons_still_run_one_at_a_time_after_a_restart(tmp_path: Path) -> None:
    """A singleton waits neither for itself nor for a job that was running when the broker exited."""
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


def test_a_singleton_runs_after_a_restart_if_its_predecessor_cannot_be_restored(tmp_path: Path) -> None:
    with played_instance(tmp_path) as flux:
        gone = flux.submit(jobspec("sleep", job={"name": "one"}))
        alone = flux.submit(jobspec(job={"name": "one"}, dependencies=[{"scheme": "singleton", "value": ""}]))
        flux.broker.subsystems.kvs.put(kvs_key(gone, "eventlog"), "nonsense\n")
        flux.broker.subsystems.kvs.settle()
    with played_instance(tmp_path) as flux:
        flux.wait_end(alone)
        assert flux.job(alone).succeeded


def test_dependents_see_a_job_lost_in_a_restart_as_failed(tmp_path: Path) -> None:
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


def test_restart_drops_only_the_job_with_a_corrupt_eventlog(tmp_path: Path) -> None:
    with played_instance(tmp_path) as flux:
        good, bad = flux.submit(jobspec()), flux.submit(jobspec())
        flux.wait_end(good, bad)
        flux.broker.subsystems.kvs.put(kvs_key(bad, "eventlog"), "nonsense\n")
        flux.broker.subsystems.kvs.settle()
    with played_instance(tmp_path) as flux:
        assert list(flux.manager.table.inactive) == [good]


def test_restart_restores_an_eventlog_from_before_flux_core_0_48(tmp_path: Path) -> None:
    """In those releases the ``submit`` event had no version, and there was no ``validate`` event."""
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
def test_restart_does_not_rerun_a_job_whose_eventlog_lacks_an_event(tmp_path: Path, name: str) -> None:
    """An event can be missing if one commit failed on a full disk and later commits succeeded."""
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


def test_restart_drops_an_invalidated_job(tmp_path: Path) -> None:
    with played_instance(tmp_path) as flux:
        job_id = flux.submit(jobspec(), urgency=0)
        flux.rpc("job-manager.post-event.post", {"id": job_id, "name": "invalidate"})
        flux.settle()
    with played_instance(tmp_path) as flux:
        assert flux.manager.table.find(job_id) is None
        flux.wait_end(flux.submit(jobspec()))


def test_restart_resumes_a_job_that_has_no_priority_event(tmp_path: Path) -> None:
    """This happens if the broker is killed before the event is committed to the KVS."""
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
def test_a_job_with_an_unreadable_environment_fails_and_the_next_job_runs(
    tmp_path: Path, spec: dict[str, Any]
) -> None:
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


def test_the_stop_reason_of_a_queue_survives_a_restart(tmp_path: Path) -> None:
    """Shutdown stops all queues, which must not overwrite the reason that the user gave."""
    with played_instance(tmp_path) as flux:
        flux.rpc("job-manager.queue-start", {"start": False, "reason": "lunch", "all": False})
        flux.manager.settle(flux.broker.reactor.stop)
        flux.broker.reactor.run()
    with played_instance(tmp_path) as flux:
        assert flux.rpc("job-manager.queue-status", {}) == {"enable": True, "start": False, "stop_reason": "lunch"}
