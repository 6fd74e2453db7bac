"""Under follow(processes=True), the times of files are virtual."""

from __future__ import annotations

import os
import shutil
import sys
import time
import warnings
from pathlib import Path
from types import ModuleType

import pytest

from pytest_flux import flux_instance, start
from pytest_flux.environment import following
from pytest_flux.sandbox import link_calls
from pytest_flux.system import unpatched
from tests.clock.members import HOUR, output_of

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")

gnu = pytest.mark.skipif(sys.platform != "linux" or not shutil.which("find"), reason="needs the GNU commands")


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow(processes=True):
        yield instance


@pytest.mark.slow
def test_file_times(instance, tmp_path):
    old, first, second = (tmp_path / name for name in ("old", "first", "second"))
    old.touch()
    with instance.clock.follow(processes=True):
        first.write_text("x")
        time.sleep(3600)
        second.write_text("x")
        time.sleep(3600)
        script = "import os, sys, time; print(*(time.time() - os.path.getmtime(path) for path in sys.argv[1:]))"
        assert [float(age) for age in output_of(script, first, second)] == pytest.approx([7200, 3600], abs=30)
        assert old.stat().st_mtime < first.stat().st_mtime
        assert {entry.name: entry.stat() for entry in os.scandir(tmp_path)}["first"].st_mtime == first.stat().st_mtime
        os.utime(old, (time.time() - 60, time.time() - 60))
        assert old.stat().st_mtime == pytest.approx(time.time() - 60, abs=0.001)
    assert first.stat().st_mtime == pytest.approx(time.time(), abs=600)


def test_stamps_that_a_program_sets_keep_their_order_on_disk(instance, tmp_path):
    names = ("first", "between", "original", "copy", "last")
    first, between, original, copy, last = paths = [tmp_path / name for name in names]
    with instance.clock.follow(processes=True):
        first.write_text("x")
        time.sleep(600)
        original.write_text("x")
        time.sleep(600)
        shutil.copy2(original, copy)
        between.touch()
        os.utime(between, (moment := time.time() - 900, moment))
        last.write_text("x")
        assert (between.stat().st_mtime, copy.stat().st_mtime) == (moment, original.stat().st_mtime)
    stamps = [path.stat().st_mtime_ns for path in paths]
    assert stamps[0] < stamps[1] < stamps[2] == stamps[3] < stamps[4]


@pytest.mark.slow
def test_files_keep_their_age_from_block_to_block(instance, tmp_path):
    with instance.clock.follow(processes=True):
        (tmp_path / "file").touch()
        time.sleep(3600)
    with instance.clock.follow(processes=True):
        assert time.time() - (tmp_path / "file").stat().st_mtime == HOUR


@pytest.mark.slow
def test_files_age_between_blocks(instance, tmp_path):
    with instance.clock.follow(processes=True):
        time.sleep(60)
    (tmp_path / "old").touch()
    instance.submit_mock("10h")
    instance.wait_all()
    (tmp_path / "new").touch()
    with instance.clock.follow(processes=True):
        ages = [time.time() - (tmp_path / name).stat().st_mtime for name in ("old", "new")]
    assert ages == pytest.approx([36000, 0], abs=1)


@pytest.mark.slow
@gnu
def test_the_age_of_a_file_in_a_script(flux, tmp_path):
    script = """touch old; sleep 1h; touch new; now=$(date +%s)
        echo $((now - $(date -r old +%s))) $((now - $(stat -c %Y old))) $(date -u -d 'Mar 3' +%F)
        find . -type f -mmin +30; find . -type f -mmin -30; find . -type f -mtime +0"""
    by_date, by_stat, *others = flux.run(script, cwd=tmp_path, check=True).stdout.split()
    assert (int(by_date), int(by_stat), others) == (HOUR, HOUR, ["2000-03-03", "./old", "./new"])


def test_a_distant_stamp_is_read_back(flux, tmp_path):
    os.utime(tmp_path, (1.7e9, 1.7e9))
    assert tmp_path.stat().st_mtime == 1.7e9


@pytest.mark.slow
def test_files_age_before_the_first_block(tmp_path):
    with start(broker="embedded", clock="manual") as flux:
        (tmp_path / "old").touch()
        flux.clock.advance("10h")
        (tmp_path / "new").touch()
        with flux.clock.follow(processes=True):
            ages = [time.time() - (tmp_path / name).stat().st_mtime for name in ("old", "new")]
    assert ages == pytest.approx([36000, 0], abs=30)


@pytest.mark.slow
def test_a_stamp_in_the_future_becomes_past_on_disk(flux, tmp_path):
    def order_on_disk():
        return flux.run(["ls", "-tr"], cwd=tmp_path, check=True).stdout.split()

    (first := tmp_path / "first").touch()
    os.utime(first, (moment := time.time() + 600, moment))
    (tmp_path / "before").touch()
    assert order_on_disk() == ["before", "first"]
    time.sleep(3600)
    (tmp_path / "after").touch()
    assert order_on_disk() == ["before", "first", "after"]
    assert first.stat().st_mtime == pytest.approx(moment, abs=0.001)


@pytest.mark.slow
@gnu
def test_dates_in_the_arguments_and_the_output_of_commands(tmp_path):
    script = """set -e; touch first; sleep 5h; touch -d '2 hours ago' past; touch -d '+1 hour' future; touch now
        touch -t 01010100 digits; touch -r past -d '-1 hour' relative; sleep 2h; touch last
        echo $(ls -tr)
        echo $(find . -type f -newermt '150 minutes ago' ! -newermt '30 minutes ago' | sort)
        find past -printf '%f %TY-%Tm-%Td %TH %%T@ %.5T@\\n'
        stat -c '%.13y %%Y' past
        printf '%s\\n' '1 hour ago' '' | date -f - '+%F %H'"""
    with start(broker="embedded", clock="manual") as flux, flux.clock.follow(processes=True):
        output = flux.run(script, cwd=tmp_path, env={**flux.env, "TZ": "UTC"}, check=True).stdout
    assert output.splitlines() == [
        "first digits relative past now future last",
        "./future ./now",
        "past 2000-01-01 03 %T@ 94669",
        "2000-01-01 03 %Y",
        "2000-01-01 06",
        "2000-01-01 00",
    ]


@pytest.mark.slow
@gnu
def test_a_new_file_from_an_archive_is_not_old(instance, tmp_path):
    # Whether the clock has jumped in the second of the stamp, and so whether there is a warning, is chance.
    script = "sleep 3d; echo x > a; tar cf archive a; rm a; tar xf archive\n"
    script += "find . -maxdepth 1 -name a -mtime -1 -o -name b"
    with warnings.catch_warnings(), instance.clock.follow(processes=True):
        warnings.filterwarnings("ignore", "the virtual time of a file had to be guessed")
        assert instance.run(script, cwd=tmp_path).stdout == "./a\n"


def test_a_guessed_time_is_reported(instance):
    with pytest.warns(UserWarning, match="had to be guessed"), instance.clock.follow(processes=True):
        Path(following.guessed_stamps(os.environ[following.VARIABLE])).touch()


def test_copytree_keeps_the_times(flux, tmp_path):
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "file").touch()
    time.sleep(3600)
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    assert [time.time() - os.path.getmtime(tmp_path / name / "file") for name in "ab"] == [HOUR, HOUR]


def test_a_real_stamp_that_is_copied_does_not_change_the_original(flux, tmp_path):
    original, copy = paths = [tmp_path / "original", tmp_path / "copy"]
    time.sleep(1)
    for path in paths:
        path.touch()
    time.sleep(3600)
    os.utime(copy, ns=(unpatched.os.stat(original).st_mtime_ns,) * 2)
    assert [time.time() - os.path.getmtime(path) for path in paths] == [HOUR, HOUR]


@pytest.mark.slow
@gnu
def test_the_birth_of_a_file(flux, tmp_path):
    birth, change = map(int, flux.run("sleep 1h; touch a; stat -c '%W %Y' a", cwd=tmp_path).stdout.split())
    # Some file systems do not record it.
    assert birth in (0, pytest.approx(change, abs=30))


@pytest.mark.slow
@gnu
def test_ages_at_their_limits(flux, tmp_path):
    script = "touch -d '+2 years' future; touch new; sleep 2d; find new -mtime +1; find future -newer new"
    assert flux.run(script, cwd=tmp_path).stdout.split() == ["new", "future"]


@pytest.mark.slow
@gnu
def test_find_knows_a_virtual_time_from_an_archive(flux, tmp_path):
    # tar sets the stamp that tarfile has recorded in the same way.
    (tmp_path / "a").touch()
    unpatched.os.utime(tmp_path / "a", (time.time() - 7200,) * 2)
    script = "for age in +100 -100 +140 -140; do find a -mmin $age -printf '%f'$age' '; done"
    assert flux.run(script, cwd=tmp_path).stdout.split() == ["a+100", "a-140"]


def test_functions_that_were_imported_from_os(instance, tmp_path, monkeypatch):
    # Any earlier sandbox has wrapped os.utime for good.
    link_calls.wrap_functions()
    monkeypatch.setitem(sys.modules, "tool", tool := ModuleType("tool"))
    exec("from os import lstat, scandir, stat, utime; real_stat = stat", vars(tool))
    path = tmp_path / "heartbeat"
    with instance.clock.follow(processes=True):
        path.touch()
        tool.utime(path, (time.time() - 60,) * 2)
        time.sleep(3600)
        [entry] = tool.scandir(tmp_path)
        ages = [time.time() - each.st_mtime for each in (tool.stat(path), entry.stat())]
        assert ages == [pytest.approx(3660, abs=2)] * 2
        assert tool.real_stat(path).st_mtime == pytest.approx(unpatched.time.time(), abs=600)
        tool.lstat = "a fake"
    assert (tool.stat is os.stat, tool.lstat) == (True, "a fake")


@gnu
@pytest.mark.slow
def test_find_sees_the_files_that_were_written_since_the_present_instant(flux, tmp_path):
    (tmp_path / "old").touch()
    today = time.localtime()
    time.sleep(time.mktime((*today[:2], today.tm_mday + 1, 0, 0, 0, 0, 0, -1)) - time.time())
    start = int(time.time())
    (tmp_path / "new").touch()
    tests = f"-newermt @{start} -daystart -mtime 0 ! -newermt now"
    assert flux.run(f"find . -type f {tests}", cwd=tmp_path).stdout == "./new\n"
