"""The scripts of jobs live in the instance's time, without ``follow(processes=True)``."""

import shutil

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")]

START = 946684800


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        yield flux


def run_script(site, text, shell="bash", options=""):
    site.run(f"flux batch -n1 {options}", input=f"#!/usr/bin/env {shell}\n{text}\n", check=True)
    return site.wait_all()[-1]


def numbers_of(job):
    job.check()
    return list(map(int, job.output(text=True).stdout.split()))


@pytest.mark.parametrize("options", ["", "--env=-* --env=PATH"])
def test_date_shows_virtual_time_in_jobs(site, options):
    text = "date +%s; sleep 7200; date -u +%s; date -d '1 hour ago' +%s; flux run date +%s"
    assert numbers_of(run_script(site, text, options=options)) == pytest.approx(
        [START + each for each in (0, 7200, 3600, 7200)], abs=30
    )


def test_files_age_in_virtual_time(site, tmp_path):
    (tmp_path / "input").touch()
    text = """
        age() { echo $(($(date +%s) - $(stat -c %Y "$1"))); }
        touch first; age first; age input
        sleep 7200; touch second; touch -d '3 hours ago' old
        age first; age second; age old
        find first second old -mmin +60 | wc -l
    """
    *ages, count = numbers_of(run_script(site, text))
    assert (ages, count) == (pytest.approx([0, 0, 7200, 0, 10800], abs=30), 2)


def test_precise_readings_differ(site):
    text = "for i in 1 2 3; do date +%s%N; date +%s%N; sleep 1; done"
    readings = numbers_of(run_script(site, text))
    assert len({each % 10**9 for each in readings}) == len(readings) == 6
    milliseconds = [each // 10**6 for each in readings]
    assert milliseconds == sorted(set(milliseconds))


def test_seconds_advance_while_the_clock_runs(tmp_path):
    (tmp_path / "task").write_text("until (($SECONDS >= 2)); do /bin/sleep 0.1; done\n")
    with pytest_flux.start(broker="embedded", clock="auto") as flux:
        flux.submit(["bash", str(tmp_path / "task")]).check()


def test_the_time_continues_after_a_restart(tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual", statedir=tmp_path) as flux:
        flux.clock.advance("1d")
    with pytest_flux.start(broker="embedded", clock="manual", statedir=tmp_path) as flux:
        assert numbers_of(flux.submit(["date", "+%s"])) == pytest.approx([START + 86400], abs=30)


@pytest.mark.parametrize("watches", [True, False])
def test_seconds_in_a_batch_script(tmp_path, monkeypatch, watches):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual", watch_scripts=watches, rundir=tmp_path / "r") as site:
        site.program("solver", takes="2h")
        job = run_script(site, "flux run solver; [ $SECONDS -gt 3600 ] && echo $SECONDS")
        assert numbers_of(job) == pytest.approx([7200], abs=30)


@produces("real-time-shown")
@avoids("real-time-shown")
def test_a_timer_that_shows_real_time(site):
    compares = 'if [ "${SECONDS:-0}" -gt 3600 ]; then echo late; fi'
    with pytest.raises(pytest_flux.JobFailed, match=r"\$SECONDS did not follow.*-gt 3600.*`date \+%s`"):
        run_script(site, f"sleep 7200; {compares}", "sh").check()
    for text, shell, codes in (
        ("sleep 7200; echo $SECONDS", "sh", ["real-time-shown"]),
        ("sleep 7200; echo $SECONDS", "bash", []),
        (compares, "sh", []),
    ):
        with recorded() as found:
            run_script(site, text, shell).check()
        assert [each.code for each in found] == codes
