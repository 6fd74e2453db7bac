"""Bystanders that resemble the jobs and programs which end together with an instance."""

import os
import subprocess
import sys

import pytest

from pytest_flux.embedded.broker.exec.shell_process import find_by_directory
from pytest_flux.environment.ownership.of_instance import find_jobs, find_processes, find_programs, marks_of
from pytest_flux.environment.ownership.rule import STARTED_BY, Owner
from pytest_flux.launcher.descendants import end_orphans, kill_job_shells
from pytest_flux.system import process_table
from tests.environment.ownership.processes import BELOW_SERVER, CHILD, LOOP, ORPHAN, needs_names, start

__all__ = ["start"]


@pytest.fixture
def rundir(tmp_path):
    return str(tmp_path / "run")


def beside(rundir, started_by=""):
    return {"FLUX_START_URI": f"local://{rundir}/start", STARTED_BY: str(started_by)}


def in_job(rundir, job="f1"):
    return {"FLUX_JOB_TMPDIR": f"{rundir}/jobtmp-0-{job}"}


@pytest.mark.parametrize("variables", [beside, in_job])
def test_an_instance_whose_rundir_has_a_longer_name_is_spared(start, rundir, variables):
    ours = start(**variables(rundir))
    other = start(**variables(f"{rundir}2"))
    assert not Owner(marks_of(rundir)).has_marked(other.pid)
    assert find_processes([rundir]) == [ours.process]


@pytest.mark.parametrize("find", [find_jobs, lambda rundir: find_processes([rundir])], ids=["jobs", "processes"])
def test_a_relative_rundir_identifies_no_instance(start, rundir, find):
    ours = start(**in_job(rundir))
    start(**in_job("run"))
    assert (find(rundir), find("run"), find("")) == ([ours.process], [], [])


def test_a_job_may_name_the_target_of_a_linked_rundir(start, rundir, tmp_path):
    (tmp_path / "link").symlink_to(rundir)
    job = start(**in_job(os.path.realpath(rundir), "f1-aB3xYz"))
    assert find_jobs(str(tmp_path / "link")) == [job.process]


def test_a_program_beside_the_instance_is_no_job(start, rundir):
    job = start(**in_job(rundir))
    start(**beside(rundir))
    assert find_jobs(rundir) == [job.process]


def test_programs_exclude_jobs_and_those_of_other_marks_and_instances(start, rundir):
    mark = str(os.getpid())
    ours = start(**beside(rundir, mark))
    start(**beside(rundir, mark), **in_job(rundir))
    start(**beside(rundir, f"{mark}-fixture"))
    start(**beside("/other", mark))
    assert find_programs([rundir], mark) == [ours.process]


@pytest.mark.parametrize(
    ("script", "suffix"), [pytest.param(CHILD, "2", id="other rundir"), pytest.param(ORPHAN, "", id="no descendant")]
)
def test_a_nested_job_must_be_in_our_rundir_and_descend_from_us(start, rundir, script, suffix):
    of_test = beside(rundir, f"{os.getpid()}-test")
    ours = start(**of_test, **in_job(f"{rundir}/flux-abcdef"))
    start(script, **of_test, **in_job(f"{rundir}{suffix}/flux-abcdef"))
    assert find_processes([rundir]) == [ours.process]


def test_the_child_of_a_server_is_spared_while_its_starter_lives(start, rundir):
    ours = start(**beside(rundir, os.getpid()))
    start(BELOW_SERVER, **beside(rundir, os.getpid()))
    assert find_processes([rundir]) == [ours.process]


def test_the_process_that_cleans_up_spares_itself(start, rundir):
    ours = start(**beside(rundir))
    code = f"from pytest_flux.launcher.descendants import kill_marked; kill_marked({rundir!r})"
    subprocess.run([sys.executable, "-c", code], env={**os.environ, **beside(rundir)}, check=True)
    assert not ours.is_alive()


def test_ending_orphans_spares_a_program_that_has_a_parent(start, rundir):
    orphan, child = start(ORPHAN, **beside(rundir)), start(**beside(rundir))
    # A subreaper above pytest may have adopted it.
    has_parent = process_table.parent_of(orphan.pid) != 1
    end_orphans(rundir, 0)
    assert (orphan.is_alive(), child.is_alive()) == (has_parent, True)


@needs_names
def test_killing_job_shells_spares_other_descendants(start, monkeypatch):
    programs = [start(f"printf {name} >/proc/self/comm; {LOOP}") for name in ("flux-shell", "flux-shell2", "tool")]
    with monkeypatch.context() as patch:
        # The instances of other tests' fixtures descend from this process too.
        patch.setattr(process_table, "descendants", lambda: [each.pid for each in programs])
        kill_job_shells()
    assert [each.is_alive() for each in programs] == [False, True, True]


def test_the_orphans_of_a_job_have_exactly_its_variable(start, rundir):
    ours = start(**in_job(rundir, "f1"))
    start(**in_job(rundir, "f12"))
    start(SAVED_FLUX_JOB_TMPDIR=f"{rundir}/jobtmp-0-f1")
    assert find_by_directory(f"{rundir}/jobtmp-0-f1") == [ours.pid]
