"""The guards of the sandbox, called directly. Everything that a broken guard could change is below tmp_path."""

import os
import socket
import stat
import sys
from pathlib import Path

import pytest

from pytest_flux.environment.child_environment import SHELL_RC_PATH
from pytest_flux.sandbox import MARKER, MIRROR, SandboxError, copies, read_only, unshare
from pytest_flux.sandbox.bubblewrap import find_bubblewrap
from pytest_flux.sandbox.mounts import COPIED, MASKED, PRIVATE, READABLE, REBUILT, Mounts, plan_mounts
from pytest_flux.sandbox.policy import Policy, is_within, make_policy


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project/.git").mkdir(parents=True)
    (tmp_path / "project/.git/HEAD").write_text("precious")
    return tmp_path / "project"


@pytest.fixture
def storage(tmp_path):
    (tmp_path / "sandbox/root").mkdir(parents=True)
    return str(tmp_path / "sandbox/root")


def mode_of(path):
    return stat.S_IMODE(os.stat(path).st_mode)


@pytest.mark.parametrize(
    ("time", "mode", "expected"), [(None, 0o500, True), (None, 0o700, False), (1000, 0o500, False)]
)
def test_placeholder_needs_both_its_time_and_its_permissions(project, storage, time, mode, expected):
    [path] = copies.copy_directory(str(project), storage, ())
    os.chmod(storage + path, mode)
    if time:
        os.utime(storage + path, (time, time))
    assert copies.is_placeholder(storage + path) is expected
    assert not copies.is_placeholder(f"{storage}/absent")


def test_make_private_replaces_a_placeholder(project, storage):
    copies.copy_directory(str(project), storage, ())
    copies.make_private(f"{project}/.git/HEAD", storage)
    assert Path(f"{storage}{project}/.git/HEAD").read_text() == "precious"
    assert os.listdir(os.path.dirname(storage)) == ["root"]


def test_make_private_stops_at_a_link_of_a_job(project, storage, tmp_path):
    # Behind the link, a real file looks like a link of ours, which make_private would replace.
    (tmp_path / "real").mkdir()
    (tmp_path / "real/HEAD").symlink_to(f"{MIRROR}{project}/.git/HEAD")
    os.makedirs(f"{storage}{project}")
    os.symlink(tmp_path / "real", f"{storage}{project}/.git")
    copies.make_private(f"{project}/.git/HEAD", storage)
    assert (tmp_path / "real/HEAD").is_symlink()
    assert os.path.islink(f"{storage}{project}/.git")


def test_copied_links_cannot_leave_the_storage(project, storage):
    to_root = "../" * str(project).count("/")
    targets = {"absolute": "/x", "near": "../x", "root": f"{to_root}x", "above": f"{to_root}../x"}
    for name, target in targets.items():
        (project / name).symlink_to(target)
    copies.copy_directory(str(project), storage, ())
    routed = {name for name in targets if os.readlink(f"{storage}{project}/{name}").startswith(MARKER)}
    assert routed == {"absolute", "above"}


def test_private_paths_are_resolved_as_in_the_sandbox(storage):
    mounts = Mounts(storage, {"/": READABLE, "/site": PRIVATE, "/project": COPIED})
    os.mkdir(f"{storage}/site")
    os.symlink("/project/results", f"{storage}/site/absolute")
    os.symlink("../../../../project", f"{storage}/site/climbing")
    for path in ("/site/absolute", "/site/climbing/results", f"{storage}/project/results"):
        assert mounts.outside(mounts.resolve(path)) == f"{storage}/project/results"


def test_only_copies_of_read_only_directories_are_unlocked(project, storage):
    for name in ("reference", "results"):
        (project / name).mkdir()
    for name in ("reference", ".git"):
        (project / name).chmod(0o555)
    copies.copy_directory(str(project), storage, ())
    os.chmod(f"{storage}{project}/results", 0o555)
    places = [*(f"{storage}{project}/{name}" for name in ("reference", "results", ".git")), f"{project}/reference"]
    for place in places:
        read_only.unlock(storage, place)
    assert list(map(mode_of, places)) == [0o755, 0o555, 0o500, 0o555]
    read_only.lock_all()
    assert mode_of(places[0]) == 0o555


def test_locking_follows_no_link(project, storage):
    (project / "reference").mkdir(0o555)
    copies.copy_directory(str(project), storage, ())
    place = f"{storage}{project}/reference"
    read_only.unlock(storage, place)
    os.rename(place, f"{place}.old")
    os.symlink(project, place)
    read_only.lock_all()
    assert mode_of(project) & stat.S_IWUSR


def test_sibling_with_a_longer_name_is_not_within():
    assert is_within("/p/scratch/x", "/p/scratch")
    assert is_within("/p", "/")
    assert not is_within("/p/scratch2", "/p/scratch")


@pytest.mark.parametrize("name", ["/", "/tmp", sys.prefix], ids=["root", "tmp", "python"])
def test_instance_cannot_make_an_important_directory_writable(name):
    with pytest.raises(SandboxError, match="unprotected"):
        make_policy((), {}, own=[name])


def test_instance_cannot_write_to_a_copied_directory(project):
    with pytest.raises(SandboxError, match="because the instance writes to it"):
        make_policy((), {}, copied=(str(project),), own=[str(project)])


def test_stand_in_is_not_taken_for_bubblewrap(tmp_path):
    for name in ("stand-ins", "conda"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "bwrap").touch(0o700)
    environ = {"PATH": f"{tmp_path}/stand-ins:{tmp_path}/conda", SHELL_RC_PATH: f"{tmp_path}/stand-ins"}
    assert find_bubblewrap(environ) == f"{tmp_path}/conda/bwrap"


def test_socket_is_masked_in_a_rebuilt_directory(project, storage, monkeypatch):
    """The sandbox hides a socket by rebuilding its directory, because bubblewrap 0.4 cannot mount over a socket."""
    monkeypatch.chdir(project)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("local")
    kinds = plan_mounts(Policy((), (), (), (f"{project}/local",), (), ()), storage).kinds
    assert [kinds[f"{project}{name}"] for name in ("", "/local", "/.git")] == [REBUILT, MASKED, READABLE]


def test_failure_to_isolate_the_mounts_is_an_error():
    unshare._check(0)
    with pytest.raises(OSError, match="Errno"):
        unshare._check(-1)
