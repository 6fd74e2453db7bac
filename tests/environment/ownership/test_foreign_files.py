"""A cleanup removes our files, and spares those that differ from them in just one respect."""

import fcntl
import os
import subprocess
import sys
from contextlib import closing

import pytest

from pytest_flux.environment import scratch
from pytest_flux.instance.run_command import RunCommand
from pytest_flux.launcher.directories.rundir import prepare_rundir
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.plugin.features.xdist import transport
from pytest_flux.system.directories import remove_tree
from tests.environment.ownership.files import give_away, make_directory
from tests.launcher.rundirs import claimed, content
from tests.system.inodes import identity

REMOVE_TREE = """
import os, sys
from pytest_flux.system.directories import remove_tree

status = os.stat(sys.argv[1])
remove_tree(sys.argv[1], (status.st_dev, status.st_ino))
"""


def test_a_tree_of_another_user_stays(tmp_path, monkeypatch):
    ours, theirs = make_directory(tmp_path / "ours"), make_directory(tmp_path / "theirs")
    give_away(theirs, monkeypatch)
    for tree in (ours, theirs):
        remove_tree(str(tree), identity(tree))
    assert sorted(content(tmp_path)) == ["theirs", "theirs/data"]


def test_a_subdirectory_of_another_user_stays(tmp_path, monkeypatch):
    make_directory(tmp_path / "ours")
    give_away(make_directory(tmp_path / "theirs"), monkeypatch)
    with pytest.raises(PermissionError):
        remove_tree(str(tmp_path), identity(tmp_path))
    assert sorted(content(tmp_path)) == ["theirs", "theirs/data"]


def test_a_tree_that_was_moved_is_not_removed_through_a_link(tmp_path):
    tree = make_directory(tmp_path / "tree")
    saved = tree.rename(tmp_path / "saved")
    tree.symlink_to(saved)
    remove_tree(str(tree), identity(saved))
    assert (saved / "data").exists()
    remove_tree(str(saved), identity(saved))
    assert not saved.exists()


@pytest.mark.needs("user namespaces")
@pytest.mark.parametrize("source", ["-t tmpfs tmpfs", "--bind mounted"])
def test_a_file_system_that_is_mounted_in_a_tree_stays(tmp_path, source):
    make_directory(tmp_path / "ours")
    (tmp_path / "mounted").mkdir()
    script = f'mount {source} mounted && : >mounted/data && "$@"; echo */*'
    command = ["unshare", "-Urm", "sh", "-c", script, "sh", sys.executable, "-c", REMOVE_TREE, tmp_path]
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == "mounted/data\n"


def test_a_link_of_another_user_is_rejected_as_a_rundir(tmp_path, monkeypatch):
    target = make_directory(tmp_path / "target")
    for name in ("ours", "theirs"):
        (tmp_path / name).symlink_to(target)
    give_away(tmp_path / "theirs", monkeypatch)
    with pytest.raises(LaunchError, match="symlink owned by another user"):
        prepare_rundir(LaunchSpec(size=1, rundir=str(tmp_path / "theirs"), rundir_cleanup=True)).remove()
    assert (target / "data").exists()
    prepare_rundir(LaunchSpec(size=1, rundir=str(tmp_path / "ours"), rundir_cleanup=True)).remove()
    assert not target.exists()


@pytest.mark.needs("file locks")
def test_a_session_that_has_no_sockets_yet_is_protected_by_its_lock(tmp_path):
    claimed(tmp_path)
    before = content(tmp_path)
    descriptor = os.open(tmp_path, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        with pytest.raises(LaunchError, match="another instance is running"):
            prepare_rundir(LaunchSpec(size=1, rundir=str(tmp_path))).claim()
    finally:
        os.close(descriptor)
    assert content(tmp_path) == before


@pytest.mark.parametrize("target", ["empty", f"running/{scratch.NAME}"])
def test_a_link_in_place_of_the_scratch_directory_is_not_followed(tmp_path, target):
    for name in ("rundir", "empty", "running"):
        (tmp_path / name).mkdir()
    claimed(tmp_path / "running")
    (tmp_path / "rundir" / scratch.NAME).symlink_to(tmp_path / target)
    before = content(tmp_path / target)
    with pytest.raises(LaunchError, match="the instance needs this name"):
        claimed(tmp_path / "rundir")
    assert content(tmp_path / target) == before


@pytest.mark.parametrize("is_link", [False, True])
def test_the_command_is_not_removed_through_a_link_to_the_users_bin(tmp_path, is_link):
    rundir = make_directory(tmp_path / "rundir")
    session = claimed(rundir)
    directory = make_directory((tmp_path if is_link else rundir) / "bin")
    (directory / "flux").symlink_to("data")
    if is_link:
        (rundir / "bin").symlink_to(directory)
    session.remove()
    assert (directory / "flux").exists() == is_link


def test_files_that_resemble_the_directory_of_a_job_stay(tmp_path):
    session = claimed(tmp_path)
    similar = {"jobtmp-mine", "jobtmp-0-f2.saved", "jobtmp-0-f2-old", "jobtmp-0-f2-aB3xYz-old", "old-jobtmp-0-f2"}
    for name in ("jobtmp-0-f2", "jobtmp-0-ƒ2-aB3xYz", *similar):
        make_directory(tmp_path / name)
    (tmp_path / "jobtmp-0-f3").touch(0o600)
    session.remove()
    assert set(os.listdir(tmp_path)) == {*similar, "jobtmp-0-f3"}


def test_a_record_removes_no_plain_file_or_shared_directory(tmp_path):
    session = claimed(tmp_path)
    make_directory(tmp_path / "flux-nested")
    make_directory(tmp_path / "flux-shared", 0o750)
    (tmp_path / "notes").touch()
    for name in ("flux-nested", "flux-shared", "notes"):
        scratch.record(str(tmp_path), str(tmp_path / name))
    session.remove()
    assert sorted(os.listdir(tmp_path)) == ["flux-shared", "notes"]


@pytest.mark.forks
def test_a_forked_child_leaves_the_command_of_the_run(tmp_path):
    with closing(RunCommand(str(tmp_path))) as command:
        if (child := os.fork()) == 0:
            try:
                command.close()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert os.path.exists(f"{command.directory}/flux")
    assert not os.listdir(tmp_path)


@pytest.mark.needs("file locks")
def test_the_directory_of_a_node_stays_while_a_worker_uses_it(tmp_path):
    directory = make_directory(tmp_path / "node")
    with (directory / transport.USERS).open("w+b") as worker:
        fcntl.flock(worker, fcntl.LOCK_SH)
        transport._remove_unused(str(directory))
        assert (directory / "data").exists()
    transport._remove_unused(str(directory))
    assert not directory.exists()
