"""Virtual time does not make a program delete the files that predate the test, outside its directories."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs the GNU commands")]

DAY = 86400

reused = pytest_flux.flux_instance(broker="embedded", clock="manual", scope="module")


@pytest.fixture
def outside():
    """A directory of the user, with a new file, a new subdirectory, and a file that is really three days old."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "sub").mkdir()
        for file in ("fresh", "old", "sub/inner"):
            (directory / file).touch()
        os.utime(directory / "old", (time.time() - 3 * DAY,) * 2)
        yield directory


@pytest.fixture
def site(outside, tmp_path):
    (tmp_path / "input").touch()
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        yield flux


def lines_of(site, script, cwd):
    job = site.submit(["bash", "-ec", script], cwd=cwd)
    site.wait_all()
    job.check()
    return [" ".join(sorted(line.split())) for line in job.output(text=True).stdout.splitlines()]


def search(site, cwd, expected, before="sleep 2d"):
    """Assert which names each search finds. The keys of ``expected`` are the arguments of find."""
    script = "\n".join([before, *(f"echo $(find {each} | sed 's|.*/||')" for each in expected)])
    assert dict(zip(expected, lines_of(site, script, cwd), strict=True)) == expected


def test_find_judges_their_ages_by_real_time(site, outside):
    expected = {
        "-type f -mmin +60": "old written",
        "-type f -mmin -60": "fresh inner",
        "-type f -mtime +0": "old written",
        "-type f -mtime 2": "written",
        "-type f -mtime 3": "old",
        "-type f -mtime +.5": "old written",
        "-type f -amin +60": "old written",
        "-type f -cmin +60": "written",
        "-type f -daystart -mtime +1": "old written",
        "-type f ! -newermt '1 day ago'": "old written",
        "-type f -newermt yesterday": "fresh inner",
        ". -maxdepth 1 -name fresh -o -type f -mmin +60": "fresh old written",
    }
    search(site, outside, expected, "touch written; sleep 2d")


def test_files_count_from_their_creation(site, outside):
    before = "echo more >> fresh; chmod 600 sub/inner; mv sub moved; touch moved/new; touch -d '1 hour ago' backdated"
    expected = {"-mindepth 1 -mmin +60": "backdated new old"}
    if site.run("stat -c %W fresh", cwd=outside).stdout == "0\n":
        pytest.skip("the file system does not record when a file was created")
    search(site, outside, expected, f"{before}; sleep 2d")


def test_the_directories_of_the_test_age_with_the_clock(site, outside, tmp_path):
    (tmp_path / "link").symlink_to(outside)
    expected = {
        ". -type f -mmin +60": "input",
        f". {outside} -type f -mmin +60": "input old",
        "link/ -type f -mmin +60": "old",
        "-H link -type f -mmin +60": "old",
        "-L . -type f -mmin +60": "input old",
    }
    search(site, tmp_path, expected)


@pytest.fixture(scope="class")
def later_file(reused):
    with tempfile.TemporaryDirectory() as name:
        Path(name, "later").touch()
        yield Path(name)


def test_a_reused_instance_protects_files_that_are_newer_than_itself(reused, later_file):
    search(reused, later_file, {"-type f -mmin +60": "written"}, "touch written; sleep 2d")


def test_literal_dates(site, outside):
    expected = {
        "-type f ! -newermt 2024-01-01": "",
        "-type f -newermt 2024-01-01": "fresh inner old written",
        "-type f -newermt 1990-01-01": "fresh inner old written",
        # As for touch, this date is in the clock's future.
        "-type f ! -newermt 2005-01-01": "written",
        '-type f -newermt "@$start"': "written",
    }
    search(site, outside, expected, "start=$(date +%s); sleep 60; touch written; sleep 2d")


def test_touch_under_run_starts_python_only_for_a_date_with_a_year(site, tmp_path):
    expected = {
        "-r input out-2024": False,
        "-d '3 days ago' out-2024": False,
        "-m --date yesterday out-2024": False,
        "-d @5 out": True,
        "-cd 01/01/00 out": True,
        "'--date=Jan 1 00' out": True,
        "out -t200001010000": True,
    }
    script = "".join(f"PYTEST_FLUX_PYTHON=/bin/false touch {words}; echo $?\n" for words in expected)
    codes = site.run(script, cwd=tmp_path).stdout.split()
    assert {words: code == "1" for words, code in zip(expected, codes, strict=True)} == expected


def test_find_leaves_the_words_of_its_commands_alone(site, outside):
    expected = {
        r"-name sub -exec find {} -type f -mmin +60 \;": "written",
        "-type f -exec echo -mmin 1 {} + -mmin +60 | cut -d' ' -f1,2": "-mmin 1",
        "-type f -exec true {} + -mmin +60 -print": "old written",
    }
    search(site, outside, expected, "touch sub/written; sleep 2d")


def test_a_directory_in_which_the_test_has_written(site, outside):
    if site.run("stat -c %W fresh", cwd=outside).stdout == "0\n":
        pytest.skip("the file system does not record when a file was created")
    script = """touch sub/new{1..5}; sleep 2d
    search() { echo $(find sub -type f -mmin +60 | wc -l); }
    search; echo more >> sub/inner; sleep 2d; search"""
    assert lines_of(site, script, outside) == ["5", "5"]


def run_tool(site, code, cwd):
    """Return the standard error of a Python program that has slept for two days, and the codes of the findings."""
    code = f"import os, pathlib, shutil, time\nos.stat('fresh')\ntime.sleep({2 * DAY})\n{code}"
    with recorded() as found, site.clock.follow(processes=True):
        done = site.run([sys.executable, "-c", code], cwd=cwd)
    return done.stderr, [each.code for each in found if not each.code.startswith("program-")]


@produces("removal-refused")
@pytest.mark.parametrize(
    "code",
    [
        "os.path.getmtime('fresh'); os.remove('fresh')",
        "path = pathlib.Path('fresh'); path.lstat(); path.chmod(0o600); path.unlink()",
        "[entry] = os.scandir('sub'); entry.stat(); shutil.rmtree('sub')",
        "os.stat('sub'); shutil.rmtree('sub')",
        "os.stat('sub'); os.remove('sub/inner')",
        "os.stat('.'); shutil.rmtree(os.getcwd())",
    ],
)
def test_python_cannot_remove_a_file_whose_age_it_has_seen(site, outside, code):
    pytest.importorskip("time_machine")
    stderr, codes = run_tool(site, code, outside)
    assert "PermissionError: [Errno 1] pytest-flux protects this real file" in stderr
    assert codes == ["removal-refused"]
    assert (outside / "fresh").exists()
    assert (outside / "sub/inner").exists()


@pytest.fixture
def runs(outside):
    for name in ("deep", "renamed", "linked", "judged", "beside", "unseen"):
        (outside / name / "a").mkdir(parents=True)
        (outside / name / "a/done").touch()
        (outside / name / "a/data").touch()
    (outside / "linked/link").symlink_to("../old")


@pytest.mark.usefixtures("runs")
def test_python_cannot_remove_a_directory_for_the_age_of_an_entry(outside):
    pytest.importorskip("time_machine")
    code = """
os.stat('deep/a/done'); shutil.rmtree('deep', ignore_errors=True)
os.stat('renamed/a/done'); os.rename('renamed', 'trash'); shutil.rmtree('trash', ignore_errors=True)
os.stat('linked/link'); shutil.rmtree('linked', ignore_errors=True)
os.stat('judged'); shutil.rmtree('judged/a', ignore_errors=True)
os.stat('.'); os.stat('..'); os.stat('beside/a/done'); os.remove('beside/a/data'); shutil.rmtree('unseen')
"""
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        assert run_tool(flux, code, outside) == ("", ["removal-refused"])
    assert {path.parts[-3] for path in outside.glob("*/a/data")} == {"deep", "trash", "linked", "judged"}


def test_a_tool_can_release_a_soft_lock(site, outside):
    """filelock forbids new processes while it removes its file."""
    pytest.importorskip("time_machine")
    code = "import filelock\nwith filelock.SoftFileLock('tool.lock'): time.sleep(3600)"
    assert run_tool(site, code, outside) == ("", [])
    assert not (outside / "tool.lock").exists()


@pytest.fixture
def latest(outside):
    (outside / "latest").symlink_to("fresh")


def test_python_cannot_remove_a_link_whose_target_it_has_seen(latest, site, outside):
    pytest.importorskip("time_machine")
    _, codes = run_tool(site, "os.stat('latest'); os.remove('latest')", outside)
    assert codes == ["removal-refused"]
    assert (outside / "latest").is_symlink()


@avoids("removal-refused")
def test_python_can_remove_other_files(site, outside, tmp_path):
    pytest.importorskip("time_machine")
    code = f"""
os.path.exists('fresh'); pathlib.Path('fresh').is_file(); shutil.copy2('fresh', 'copy'); os.remove('fresh')
shutil.rmtree('sub')
open('written', 'w').close(); time.sleep(3600)
for path in ('written', {str(tmp_path / "input")!r}):
    os.stat(path); os.remove(path)
"""
    assert run_tool(site, code, outside) == ("", [])
    assert sorted(os.listdir(outside)) == ["copy", "old"]
    assert not (tmp_path / "input").exists()


def test_a_tool_inside_the_test_is_refused_until_the_block_ends(site, outside):
    pytest.importorskip("time_machine")
    with recorded() as found, site.clock.follow(processes=True):
        time.sleep(DAY)
        (outside / "sub").stat()
        shutil.rmtree(outside / "sub", ignore_errors=True)
    assert [each.code for each in found] == ["removal-refused"]
    assert os.listdir(outside / "sub") == ["inner"]
    (outside / "sub/inner").unlink()
