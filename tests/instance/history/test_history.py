"""Which jobs belong to a test, without a broker."""

from __future__ import annotations

import os
from unittest import mock

import pytest

from pytest_flux.instance import job_history
from pytest_flux.instance.history import own_jobs
from pytest_flux.protocol import job_spool


@pytest.fixture
def flux(monkeypatch):
    """An instance that has started at 100, and whose jobs 1 to 3 were submitted before, at and after 200."""
    flux = mock.Mock(timeout=60, **{"getattr.return_value": "100"})
    flux.jobs.last.side_effect = {"[:]": [3, 2, 1], "[:1]": [1]}.get
    flux.jobs.list.return_value = [{"id": jobid} for jobid in (3, 2, 1)]
    flux.rpc.return_value.get.return_value = {"max_jobid": 2}
    monkeypatch.setattr(job_history, "own_time", lambda _: 200)
    monkeypatch.setattr(job_history, "PurgedRoots", mock.Mock())
    monkeypatch.setattr(job_history.History, "_submit_times", lambda _: {1: 99.995, 2: 200, 3: 200})
    return flux


def begin(flux, rundir, engine, *, exclusive=True):
    history = job_history.History(lambda: flux)
    history.begin(f"local://{rundir}/local-0", engine, exclusive=exclusive)
    return history


def variables_of(history, **environ):
    history.add_to(environ)
    return environ


@pytest.mark.parametrize(("has_own_time", "expected"), [(True, [3]), (False, [])])
def test_existing_jobs_are_left_out(flux, tmp_path, has_own_time, expected):
    history = begin(flux, tmp_path, "system")
    assert history.ids() == [1, 2, 3]
    history.skip_existing(has_own_time=has_own_time)
    assert (history.ids(), len(history.listed(1))) == (expected, 3)


@pytest.mark.parametrize("exclusive", [False, True])
def test_spools_are_removed_by_their_only_user(flux, tmp_path, exclusive):
    history, spools = begin(flux, tmp_path, "embedded", exclusive=exclusive), tmp_path / job_spool.DIRECTORY
    assert (variables_of(history), spools.is_dir()) == ({job_spool.VARIABLE: str(spools)}, True)
    history.close()
    assert (spools.is_dir(), history.spools, job_history.PurgedRoots.called) == (not exclusive, None, False)


def test_real_brokers_get_the_script_that_saves_jobs_once(flux, tmp_path):
    history = begin(flux, tmp_path, "system")
    environ = variables_of(history, **variables_of(history, FLUX_RC_EXTRA="mine"))
    assert environ["FLUX_RC_EXTRA"].split(":") == ["mine", job_history.RC_EXTRA]
    history.close()
    job_history.PurgedRoots().close.assert_called_once()


def test_in_a_foreign_instance_only_new_jobs_with_the_mark_count(flux, tmp_path, monkeypatch):
    own = mock.Mock(**{"select.side_effect": lambda _, ids: [jobid for jobid in ids if jobid != 2]})
    monkeypatch.setattr(job_history, "OwnJobs", lambda _: own)
    history = begin(flux, tmp_path, None)
    history.skip_existing(has_own_time=False)
    assert (history.listed(1), variables_of(history)[own_jobs.VARIABLE]) == ([{"id": 3}], own.submitter.current)
    assert flux.jobs.list.call_args.kwargs["constraint"] == {"userid": [os.getuid()]}


def test_jobs_are_reused_until_the_instance_is_restarted(flux, tmp_path):
    history = begin(flux, tmp_path, "system")
    history._listed_by = flux
    first, second = (history.jobs(lambda _: object()) for _ in range(2))
    history._listed_by = mock.Mock()
    assert first == second != history.jobs(lambda _: object())
