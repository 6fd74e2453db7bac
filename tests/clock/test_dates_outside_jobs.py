"""Outside jobs, commands use real time, but ``find`` and ``touch`` understand a date that a job has recorded."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import pytest

import pytest_flux

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the GNU commands")]

SEARCH = """search() { echo $(find "$DIRECTORY" -type f "$@" -printf '%f\\n' | sort); }\n"""


@pytest.fixture
def results(monkeypatch):
    """A directory of the user, with files that are ten minutes and three days old."""
    with tempfile.TemporaryDirectory() as name:
        for file, age in {"recent": 600, "old": 3 * 86400}.items():
            Path(name, file).touch()
            os.utime(Path(name, file), (time.time() - age,) * 2)
        monkeypatch.setenv("DIRECTORY", name)
        yield Path(name)


def run_job(flux, script, cwd):
    job = flux.submit(["bash", "-ec", script], cwd=cwd)
    flux.wait_all()
    job.check()


def lines_of(flux, script, cwd):
    return flux.run(["bash", "-ec", SEARCH + script], cwd=cwd, check=True).stdout.splitlines()


@pytest.mark.parametrize("clock", ["manual", "auto"])
def test_dates_of_a_job(results, tmp_path, clock):
    job = """step() { date +%s > $1; /bin/sleep 0.05; touch "$DIRECTORY/$1"; /bin/sleep 0.05; }
        step a; sleep 1d; step b; sleep 1d; step c"""
    script = """for name in a b c; do search -newermt @$(cat $name); done
        for name in a b c; do touch -d "$(date -d @$(cat $name))" mark; search -newer mark; done"""
    with pytest_flux.start(broker="embedded", clock=clock, attrs={"clock.start": "946684800.25"}) as flux:
        run_job(flux, job, tmp_path)
        assert lines_of(flux, script, tmp_path) == ["a b c", "b c", "c"] * 2


def test_a_cutoff_of_a_job_does_not_make_real_files_old(results, tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        run_job(flux, """touch "$DIRECTORY/written"; sleep 2d; date -d '1 hour ago' > cutoff""", tmp_path)
        assert lines_of(flux, 'search ! -newermt "$(cat cutoff)"', tmp_path) == ["old written"]


def test_a_date_from_before_a_restart(results, tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual", statedir=tmp_path / "state") as flux:
        run_job(flux, "date +%s > started; sleep 60", tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual", statedir=tmp_path / "state") as flux:
        assert flux.clock.now().timestamp() > int((tmp_path / "started").read_text()) + 60
        assert lines_of(flux, "search -newermt @$(cat started)", tmp_path) == [""]


def test_other_dates_are_real(results, tmp_path):
    script = """search ! -newermt "$(date -d yesterday)"; search -newermt '1 hour ago'; search -newermt 2000-02-01
        for date in @946684700 @947700000; do touch -d $date mark; stat -c %Y mark; done"""
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.clock.advance("10d")
        assert lines_of(flux, script, tmp_path) == ["old", "recent", "old recent", "946684700", "947700000"]


def test_only_run_converts_dates(results, tmp_path):
    script = SEARCH + "search ! -newermt @946684800; touch -d @946684800 mark; stat -c %Y mark"
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        assert subprocess.check_output(["bash", "-ec", script], cwd=tmp_path, env=flux.env) == b"\n946684800\n"


def test_a_relative_date_is_real_although_the_clock_has_passed_it(results, tmp_path):
    with pytest_flux.start(
        broker="embedded", clock="manual", attrs={"clock.start": str(time.time() - 864000)}
    ) as flux:
        flux.clock.advance("20d")
        assert lines_of(flux, "search -newermt yesterday", tmp_path) == ["recent"]
