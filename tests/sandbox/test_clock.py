"""The virtual clock and large jobs across the border of a sandbox."""

import dataclasses
import subprocess
import tempfile
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.clock.errors import ClockError
from pytest_flux.faults import NothingDue
from tests.plugin.examples import EXAMPLE

pytestmark = pytest.mark.needs("bubblewrap")


def test_copies_of_a_stand_in_run_as_large_jobs():
    with pytest_flux.start(cluster=EXAMPLE / "site.toml", clock="manual", sandbox="/p") as site:
        solver = site.program("/p/bin/solver", takes="1m")
        site.run("cp bin/solver copy && ln -s bin/solver link", cwd="/p", check=True)
        for command in ("./copy", "./link", "solver"):
            site.submit([command], nodes=1024, num_tasks=4096, cwd="/p", env={"PATH": "/p/bin"})
        site.submit(["false"])
        assert [job.status for job in site.wait_all()] == [*["COMPLETED"] * 3, "FAILED"]
        assert len(solver.calls) == 3


@pytest.mark.slow
@pytest.mark.needs("exact processor time")
def test_blocked_programs_are_noticed():
    with pytest_flux.start(clock="manual", sandbox="/p") as site:
        with site.clock.follow(), pytest.raises(NothingDue):
            site.run("mkfifo fifo; read line <fifo", cwd="/p")
        site.program("solver", takes="1h")
        settings, site.settings = site.settings, dataclasses.replace(site.settings, timeout=1)
        with pytest.raises(ClockError, match="nothing has moved the manual clock"):
            site.run("flux run solver | cat")
        site.settings = settings


@pytest.fixture
def project():
    """A directory with a file that predates the test."""
    with tempfile.TemporaryDirectory() as name:
        Path(name, "result").touch()
        yield name


@pytest.mark.slow
def test_only_the_copies_of_real_files_age_with_the_clock(project):
    pytest.importorskip("time_machine")
    command = ["find", project, "-type", "f", "-mmin", "+60"]
    with pytest_flux.start(clock="manual", sandbox_copy=project) as site, site.clock.follow(processes=True):
        site.clock.advance("2h")
        assert site.run(command, check=True).stdout == f"{project}/result\n"
        assert subprocess.check_output(command, env=site.env) == b""
