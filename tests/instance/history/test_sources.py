"""Where jobs get their answers: the instance, its purged jobs, an archive or a spool."""

from __future__ import annotations

import errno
import os
from unittest import mock

import pytest

import pytest_flux
from pytest_flux import FluxError, Job
from pytest_flux.instance.history import sources
from pytest_flux.instance.history.own_jobs import VARIABLE, OwnJobs, Submitter, new_mark
from pytest_flux.instance.history.purged import PurgedFile, PurgedRoots
from pytest_flux.instance.history.sources import JobSource
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.job_spool import SpoolEncoder, spool_path
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from tests.instance.history.fakes import DONE, STARTED, FakeFlux, batch, exception, record

INNER = "local:///missing/inner/local-0"


def source_of(records):
    flux = FakeFlux(records)
    return flux, JobSource(lambda: flux)


def name_of(source, jobid):
    return Job(jobid, source.connect, 60, source).name


def purge(directory, jobid, purged):
    with (directory / job_archive.PURGED_FILE).open("ab") as file:
        file.write(job_archive.encode_job(jobid, purged.get))


def test_jobs_are_listed_again_only_after_a_change():
    flux, source = source_of({5: record(at=2), 6: record(at=1), 4: record(at=2)})
    assert source.ids() == source.ids() == [6, 4, 5]
    assert flux.topics.count("job-manager.events-journal") == 1
    del flux.records[4]
    assert source.ids() == [6, 5]
    flux.records[9] = flux.records.pop(5)
    assert source.ids() == [6, 9]


def test_a_restarted_instance_is_listed_again():
    connections = [FakeFlux({1: record(at=1), 2: record(at=2)})]
    source = JobSource(lambda: connections[-1])
    assert source.ids() == [1, 2]
    connections.append(FakeFlux({1: record(at=2), 2: record(at=1)}))
    assert source.ids() == [2, 1]


@pytest.mark.parametrize("exclusive", [True, False])
def test_purged_jobs(tmp_path, exclusive):
    flux, source = source_of({2: record(["live"], at=2)})
    purge(tmp_path, 9, record(["earlier"], at=0))
    source._purged = PurgedFile(str(tmp_path)).create(exclusive=exclusive)
    purge(tmp_path, 1, record(["purged"], at=1))
    assert name_of(source, 1) == "purged"
    purge(tmp_path, 2, record(["stale"], at=2))
    purge(tmp_path, 3, record(submit={"userid": next(iter(SIMULATED_USERIDS))}))
    with (tmp_path / job_archive.PURGED_FILE).open("ab") as file:
        line = job_archive.encode_job(4, record(at=4).get)
        file.write(line[:9])
        file.flush()
        assert source.ids() == [9, 1, 2][exclusive:]
        file.write(line[9:])
    assert source.ids()[-1] == 4
    flux.topics.clear()
    assert (name_of(source, 1), list(flux.topics), name_of(source, 2)) == ("purged", [], "live")
    flux.error = FluxError(errno.EPERM)
    with pytest.raises(FluxError):
        name_of(source, 2)
    flux.error = None
    source.close()
    assert os.listdir(tmp_path) == ([] if exclusive else [job_archive.PURGED_FILE])
    with pytest.raises(FluxError):
        name_of(source, 1)


def test_purged_jobs_are_read_from_earlier_roots():
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        purged = PurgedRoots(flux.uri, 60)
        done, held = flux.submit_mock(1), flux.submit_mock(1, urgency=0)
        flux.clock.advance(5)
        assert (done.status, held.status) == ("COMPLETED", "SCHED")
        flux.rpc("job-manager.purge", {"age_limit": -1.0, "num_limit": 0, "batch": 9, "force": True})
        assert '"clean"' in purged.find(done.id)["eventlog"]
        assert (purged.find(held.id), purged.find(1), purged.records({done.id})) == (None, None, {})
        later = flux.submit_mock(1)
        flux.clock.advance(5)
        assert later.wait()
        assert purged.records(set()).keys() == {done.id, later.id}
        purged.close()
        assert purged._flux.fileno() == -1


def test_shortened_timeouts():
    flux, source = source_of({1: batch({})})
    with source.nested(1).answering_within(5):
        flux.timeout = 60
        assert source.timeout == source.nested(1).timeout == 5
        for seconds, expected in (0, 2), (30, 5):
            with source.answering_within(seconds):
                assert source.timeout == expected
        flux.timeout = 60
        assert source.timeout == 5
    assert (flux.timeout, source.timeout) == (60, 60)
    flux.timeout = None
    with source.answering_within(99):
        assert source.timeout == 99
    assert source.connection_for(1) is source.connection_for(2) is flux
    flux.error = TimeoutError()
    assert source.connection_for(1) is None


@pytest.fixture
def running(monkeypatch):
    """The connections that are made to a nested instance, which has one job."""
    made = []

    def connect(uri, timeout):
        made.append(FakeFlux({7: record(["live"], STARTED)}))
        made[-1].uri, made[-1].timeout = uri, timeout
        return made[-1]

    monkeypatch.setattr(sources, "is_served", lambda _: True)
    monkeypatch.setattr(sources, "connect", connect)
    return made


@pytest.mark.parametrize("error", [FluxError(errno.ENOSYS), ConnectionResetError()], ids=repr)
def test_a_nested_instance_is_asked_until_it_exits(running, error):
    flux, source = source_of({1: batch({7: record(["archived"])}), 2: record()})
    nested = source.nested(1)
    assert (nested.ids(), name_of(nested, 7), len(running), source.nested(2).ids()) == ([7], "live", 1, [])
    assert (nested is source.nested(1), running[0].topics[0]) == (True, "state-machine.wait")
    assert (nested.rundirs(), source.nested(2).rundirs()) == (
        ["/missing/outer", "/missing/inner"],
        ["/missing/outer"],
    )
    running[0].interrupted, flux.timeout = True, 9
    assert (nested.connect(), running[1].timeout) == (running[1], 9)
    running[1].error = FluxError(errno.EPERM)
    for ask in nested.ids, lambda: name_of(nested, 7):
        with pytest.raises(FluxError, match="not permitted"):
            ask()
    running[1].error = error
    assert (name_of(nested, 7), nested.ids(), len(running), running[1].is_closed) == ("archived", [7], 2, True)


@pytest.mark.parametrize(
    ("is_foreign", "expected"), [(True, "ssh://far/missing/local-0"), (False, "local:///missing/local-0")]
)
def test_only_a_foreign_instance_is_reached_by_ssh(running, is_foreign, expected):
    _, source = source_of({1: batch({}, STARTED, uri="ssh://far/missing/local-0")})
    source.is_foreign = is_foreign
    assert source.nested(1).connect().uri == expected
    source.close()
    assert running[0].is_closed


@pytest.mark.parametrize("is_served", [False, True])
def test_the_spool_answers_for_a_killed_instance(tmp_path, monkeypatch, is_served):
    killed = [*STARTED, exception("node-failure"), *DONE[2:]]
    flux, source = source_of({1: batch(None, killed, at=500)})
    waits = []
    flux.jobs.result = lambda jobid, _: waits.append(jobid)
    monkeypatch.setattr(sources, "is_served", lambda _: is_served)
    monkeypatch.setattr(sources, "connect", mock.Mock(side_effect=ConnectionRefusedError))
    source.spools, encoder = str(tmp_path), SpoolEncoder()
    with open(spool_path(source.spools, INNER), "w") as file:
        file.writelines(encoder.appended(7, key, text) for key, text in record(events=STARTED).items())
    [inner] = Job(1, source.connect, 60, source).jobs
    assert (inner.status, inner.runtime.total_seconds(), waits) == ("FAILED", 507 - 104, [1] * is_served)


def test_own_jobs_have_the_mark():
    own = OwnJobs(Submitter())
    root = own.submitter.root
    marks = {1: root, 2: Submitter().root, 3: new_mark(root), 6: f"{root}0"}
    flux = FakeFlux({jobid: record(env={VARIABLE: mark}) for jobid, mark in marks.items()} | {5: record()})
    assert own.select(flux, [1, 2, 3, 6]) == own.select(flux, [1, 2, 3, 6]) == [1, 3]
    assert len(flux.topics) == 4
    assert own.select(flux, [4]) == []
    with pytest.warns(UserWarning, match="has no environment"):
        assert own.select(flux, [5]) == []
