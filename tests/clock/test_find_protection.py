"""``find`` lists the files that are not protected in one earlier pass."""

from __future__ import annotations

import errno
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.clock.commands import find, find_protection
from pytest_flux.clock.commands.find_arguments import Search
from pytest_flux.clock.commands.find_protection import Protection
from pytest_flux.instance.file_protection import mark_moment

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs the GNU commands")


@pytest.fixture
def outside():
    with tempfile.TemporaryDirectory() as name:
        Path(name, "sub").mkdir()
        for file in ("real", "sub/inner"):
            Path(name, file).touch()
        yield Path(name)


def names_from(searches, before, cwd):
    """Run each search in a job, ten days after ``before``. Return the names that it has found."""
    script = "\n".join(
        [before, "sleep 10d", *(f"echo $({each} | sed 's|.*/||' | LC_ALL=C sort)" for each in searches)]
    )
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        job = flux.submit(["bash", "-ec", script], cwd=cwd)
        flux.wait_all()
        output = job.output(text=True)
    assert output.stderr == ""
    return dict(zip(searches, output.stdout.splitlines(), strict=True))


@pytest.mark.slow
def test_forms_of_the_command_line(outside):
    expected = {
        "find -L -P -O2 -- . -type f -mtime +7": "new written",
        "find . -follow -type f -mtime +7": "new written",
        "find . -name sub -prune -o -type f -mtime +7 -print": "written",
        r"find . -mindepth 1 \( -type d -prune -o -mtime +7 -print \)": "written",
        "find . -depth -name sub -prune -o -type f -mtime +7 -print": "new written",
        "find . -name sub -mtime +7 -prune -o -type f -mtime +7 -print": "new written",
        r"printf 'sub\0' | find -files0-from - -type f -mtime +7": "new",
        r"find -files0-from <(printf 'sub\0') -type f -mtime +7 -printf '%f %TY\n'": "new 2000",
        # The search changes each file before it tests its age.
        r"find . -type f -exec chmod 600 {} \; -mtime +7 -print": "new written",
    }
    if subprocess.run(["find", "-files0-from", os.devnull], capture_output=True).returncode:
        expected = {search: names for search, names in expected.items() if "-files0-from" not in search}
    assert names_from(expected, "touch written sub/new", outside) == expected


@pytest.mark.slow
def test_a_file_counts_by_the_place_to_which_a_link_leads(outside, tmp_path):
    (tmp_path / "input").touch()
    (outside / "to-own").symlink_to(tmp_path / "input")
    (tmp_path / "to-real").symlink_to(os.path.relpath(outside / "real", tmp_path))
    (tmp_path / "to-link").symlink_to("to-real")
    (tmp_path / "broken").symlink_to("missing")
    os.link(outside / "sub/inner", tmp_path / "hard[1]")
    expected = {
        "find -L . ! -type d -mtime +7": "broken hard[1] input",
        "find -H to-real to-link input -mtime +7": "input",
        f"find -L {outside} -mtime +7": "to-own",
        f"find . {outside} -type f -mtime +7": "hard[1] input",
    }
    assert names_from(expected, "", tmp_path) == expected


@pytest.mark.parametrize("is_long", [False, True])
def test_exceptions_whose_inode_numbers_lie_between_those_of_protected_files(tmp_path, monkeypatch, is_long):
    monkeypatch.setattr(find_protection, "_FLAT_RANGES", 2)
    monkeypatch.setattr(find_protection, "_LONG_TEST", 0 if is_long else 10_000)
    paths = [tmp_path / str(number) for number in range(40)]
    for path in paths:
        path.mkdir()
    paths.sort(key=lambda path: path.stat().st_ino)
    own = {str(path) for index, path in enumerate(paths) if index % 5 in (0, 1, 3)}
    files = SimpleNamespace(start=mark_moment(), is_own=lambda path: path.rstrip("/") in own)
    for path in paths[::3]:
        path.chmod(0o700)
    changed = mark_moment()
    monkeypatch.setattr(find_protection, "read_file_clock", lambda: changed)
    protection = Protection(Search([str(tmp_path)]), SimpleNamespace(protected_files=lambda: files))
    test = protection.choose(["-false"], ["-true"])
    # These change between the two passes.
    for path in set(map(str, paths[::2])) - own:
        os.chmod(path, 0o750)
    assert set(subprocess.check_output(["find", tmp_path, *test], text=True).splitlines()) == own


def test_a_tree_of_hard_links_needs_one_pattern(tmp_path):
    for number in range(100):
        (tmp_path / str(number)).mkdir()
        (tmp_path / f"{number}/data").touch()
    tree = tmp_path / "copy[1]"
    shutil.copytree(tmp_path, tree, copy_function=os.link)
    files = SimpleNamespace(start=2**62, is_own=lambda path: Path(path).is_relative_to(tree))
    protection = Protection(Search([str(tmp_path)]), SimpleNamespace(protected_files=lambda: files))
    test = protection.choose(["-false"], ["-true"])
    assert len({word for word in test if word.startswith(str(tmp_path))}) == 1
    found = subprocess.check_output(["find", tmp_path, *test], text=True).splitlines()
    assert set(map(Path, found)) == {tree, *tree.rglob("*")}


@pytest.fixture
def visited(outside, monkeypatch):
    """Return the paths that the earlier pass of a search visits, and the test that it makes."""
    monkeypatch.chdir(outside)
    files = SimpleNamespace(start=2**62, is_own=lambda _: False)

    def visited(line):
        protection = Protection(Search(line.split()), SimpleNamespace(protected_files=lambda: files))
        return sorted(file.path for file in protection._list_files()), protection.choose(["real"], ["virtual"])

    return visited


@pytest.mark.parametrize("line", ["-maxdepth 1 -mtime 1", "( -name sub -prune -o -mtime 1 )"])
def test_the_earlier_pass_skips_what_the_search_skips(visited, line):
    assert visited(line)[0] == [".", "./real", "./sub"]


def test_the_earlier_pass_runs_no_action(visited, outside):
    paths, test = visited("-L . -name real -exec rm {} ; -o -name sub -prune -o -mtime 1")
    assert (outside / "real").exists()
    assert "./sub/inner" in paths
    assert "-exec" not in test


def test_an_expression_that_is_too_long_is_an_error(monkeypatch):
    monkeypatch.setattr(find, "run_real_command", mock.Mock(side_effect=OSError(errno.E2BIG, "")))
    with pytest.raises(SystemExit, match="search fewer directories"):
        find.run(["."], mock.Mock(now=0))
