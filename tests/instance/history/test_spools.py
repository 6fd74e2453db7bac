"""What nested instances of either engine write to their spool, without a broker."""

from __future__ import annotations

import errno
import json
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.client import job_spool as follower
from pytest_flux.embedded.broker.jobs.spool import Spool, is_wanted
from pytest_flux.environment.scratch import find_spools
from pytest_flux.protocol import job_archive, job_spool
from pytest_flux.protocol.eventlog import decode_eventlog, make_event
from pytest_flux.protocol.signed_jobspec import sign_none

NAMES = ["submit", "alloc", "start", "clean"]
MOCK = {"exec": {"test": {}}}


def read_spool(path):
    [record] = job_spool.decode_spool(path.read_bytes()).values()
    names = [event["name"] for event in decode_eventlog(record["eventlog"])]
    return names, record.get("R"), record.get(job_archive.OUTPUT), job_archive.LOST_OUTPUT in record


def read_output(*arguments):
    return "text" if arguments[-1] == job_archive.OUTPUT else None


@pytest.mark.parametrize(
    ("names", "system", "expected"),
    [
        (NAMES, {}, ("{}", "text", False)),
        (NAMES, MOCK, ("{}", "", False)),
        (NAMES[:3], {}, ("{}", None, True)),
        (["submit", "clean"], {}, (None, None, False)),
        (["submit"], MOCK, (None, None, False)),
    ],
)
def test_an_embedded_broker_writes_once_for_each_round(tmp_path, names, system, expected):
    path, planned = tmp_path / "spool", []
    assert (is_wanted(str(path)), is_wanted(str(path / "below"))) == (True, False)
    spool = Spool(str(path), planned.append, read_output)
    jobspec = {"attributes": {"system": system}}
    job = SimpleNamespace(id=1, jobspec=jobspec, environment={}, R={}, was_started="start" in names)
    for name in (*names, "annotations"):
        spool.record(job, make_event(name, timestamp=1), name != "annotations")
    [write] = planned
    write()
    assert (*read_spool(path), is_wanted(str(path))) == (names, *expected, False)


@pytest.fixture
def flux(monkeypatch):
    """A connection to a nested flux-core, in which one job has run."""
    flux = mock.MagicMock(**{"getattr.return_value": "local://spool", "__exit__.return_value": False})
    flux.__enter__.return_value = flux
    events = [make_event(name, timestamp=1) for name in (*NAMES, "annotations")]
    flux.rpc.return_value = [{"id": 1, "jobspec": {}, "events": events[:1]}, {"id": 1, "R": {}, "events": events[1:]}]
    signed = sign_none(json.dumps({"attributes": {}}).encode(), 0)
    monkeypatch.setattr(follower, "connect", lambda *_: flux)
    monkeypatch.setattr(follower, "Kvs", lambda *_: SimpleNamespace(get_text=lambda _: signed))
    monkeypatch.setattr(follower, "read_key", mock.Mock(side_effect=read_output))
    monkeypatch.setattr(follower, "os", SimpleNamespace(fork=lambda: 0, closerange=mock.Mock()))
    return flux


def test_the_follower_of_a_journal_writes_each_line_at_once(flux, tmp_path):
    def journal(responses):
        yield from responses
        seen.append(read_spool(tmp_path / "spool"))

    seen, flux.rpc.return_value = [], journal(flux.rpc.return_value)
    follower.spool_in_background("", str(tmp_path))
    assert (seen, follower.read_key.call_count) == ([(NAMES, "{}", "text", False)], 2)


def test_the_follower_goes_on_after_a_rejected_job(flux, tmp_path, monkeypatch):
    get_text = mock.Mock(side_effect=[FluxError(errno.ENOENT), sign_none(b'{"attributes": {}}', 0)])
    monkeypatch.setattr(follower, "Kvs", lambda *_: SimpleNamespace(get_text=get_text))
    submit, invalidate = (make_event(name, timestamp=1) for name in ("submit", "invalidate"))
    flux.rpc.return_value[:0] = [{"id": 2, "jobspec": {}, "events": [submit]}, {"id": 2, "events": [invalidate]}]
    follower.spool_in_background("", str(tmp_path))
    assert read_spool(tmp_path / "spool") == (NAMES, "{}", "text", False)


def test_the_parent_of_the_follower_returns(flux, tmp_path):
    follower.os.fork = lambda: 1
    follower.spool_in_background("", str(tmp_path))
    assert (tmp_path / "spool").read_text() == ""


def test_an_instance_that_is_no_job_has_no_spool(flux, tmp_path):
    flux.getattr.side_effect = [FluxError(2), "local://spool"]
    follower.spool_in_background("", str(tmp_path))
    assert flux.getattr.call_args.args == ("parent-kvs-namespace",)
    assert not list(tmp_path.iterdir())


def test_only_output_beyond_the_limit_is_cut(monkeypatch):
    monkeypatch.setattr(job_spool, "MAX_OUTPUT", 4)
    texts = (job_archive.OUTPUT, "a\nb\n"), (job_archive.OUTPUT, "aa\nb\n"), ("R", "aa\nb\n")
    assert [job_spool.SpoolEncoder().appended(1, *each).count("\n") for each in texts] == [1, 2, 1]


def test_the_variable_names_the_directory_for_instances_at_any_depth():
    assert find_spools({job_spool.VARIABLE: "/outermost"}, "local:///parent/local-0") == "/outermost"
