"""Removing directories, with all that jobs may leave in them."""

from __future__ import annotations

import os
import re
import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.environment.temporary_rundir import make_temporary_directory
from pytest_flux.system import unpatched
from pytest_flux.system.directories import discard_tree, remove_tree
from tests.system.inodes import identity

AS_ROOT = os.geteuid() == 0


@pytest.fixture
def top(tmp_path: Path) -> str:
    return make_temporary_directory(str(tmp_path))


@pytest.fixture
def few_files() -> Iterator[None]:
    """A process that may open twenty files more."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    used = max(map(int, os.listdir("/dev/fd")))
    resource.setrlimit(resource.RLIMIT_NOFILE, (used + 20, before[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.mark.usefixtures("few_files")
@pytest.mark.slow
def test_trees_may_be_deeper_than_stack_and_descriptors(top: str, tmp_path: Path) -> None:
    here = os.open(top, os.O_RDONLY)
    for level in range(1100):
        for name in ("below", "beside"):
            os.mkdir(name, dir_fd=here)
        os.close(os.open(f"file-{level}", os.O_CREAT | os.O_WRONLY, dir_fd=here))
        below = os.open("below", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)
    remove_tree(top, identity(top))
    assert os.listdir(tmp_path) == []


def test_modes_do_not_matter(top: str, tmp_path: Path) -> None:
    os.makedirs(f"{top}/a/b/c")
    for path in ("a/b/c", "a/b", "a"):
        os.chmod(f"{top}/{path}", 0)
    os.chmod(top, 0o500)
    remove_tree(top, identity(top))
    assert os.listdir(tmp_path) == []


@pytest.mark.skipif(not AS_ROOT, reason="only root can give directories away")
def test_an_unremovable_directory_does_not_keep_its_siblings(top: str) -> None:
    os.makedirs(f"{top}/a/theirs/c")
    os.makedirs(f"{top}/a/ours/c")
    os.chown(f"{top}/a/theirs", 65534, 65534)
    with pytest.raises(PermissionError):
        remove_tree(top, identity(top))
    (left,) = os.listdir(top)
    assert os.listdir(f"{top}/{left}") == ["c"]


@pytest.mark.skipif(not AS_ROOT, reason="only root can mount")
@pytest.mark.parametrize("place", ["mounted", "a/mounted"])
def test_what_is_mounted_is_left_alone(top: str, tmp_path: Path, place: str) -> None:
    import ctypes

    library = ctypes.CDLL(None, use_errno=True)
    os.makedirs(f"{top}/{place}")
    if not hasattr(library, "mount") or library.mount(b"none", f"{top}/{place}".encode(), b"tmpfs", 0, None):
        pytest.skip(f"cannot mount: {os.strerror(ctypes.get_errno())}")
    try:
        Path(top, place, "precious").touch()
        with pytest.raises(OSError, match=r"not permitted|busy"):
            remove_tree(top, identity(top))
        assert os.listdir(f"{top}/{place}") == ["precious"]
    finally:
        library.umount2(f"{top}/{place}".encode(), 2)


def test_a_file_that_cannot_be_removed_does_not_protect_other_directories(top, monkeypatch):
    os.makedirs(f"{top}/a/b/c/d")
    Path(top, "busy").touch()
    with monkeypatch.context() as patch:
        patch.setattr(unpatched.os, "unlink", mock.Mock(side_effect=PermissionError))
        with pytest.raises(PermissionError):
            remove_tree(top, identity(top))
    assert os.listdir(top) == ["busy"]


@pytest.mark.needs("user namespaces")
def test_discarding_spares_bind_mounts(tmp_path):
    script = """
        mkdir -p data tree/a/mounted tree/b top && touch data/precious tree/b/file &&
        mount --bind data tree/a/mounted && mount --bind data top &&
        "$0" -c 'from pytest_flux.system.directories import discard_tree as discard; discard("tree"); discard("top")'
    """
    subprocess.run(["unshare", "-rm", "sh", "-c", script, sys.executable], cwd=tmp_path, check=True)
    assert os.listdir(tmp_path / "data") == ["precious"]
    assert not (tmp_path / "tree/b").exists()


def test_discarding_follows_no_link_and_ignores_owners(top, tmp_path):
    os.makedirs(f"{top}/a/b")
    if AS_ROOT:
        os.chown(f"{top}/a", 65534, 65534)
    (link := tmp_path / "link").symlink_to(top)
    discard_tree(str(link))
    assert os.listdir(top) == ["a"]
    discard_tree(top)
    discard_tree(top)
    assert os.listdir(tmp_path) == ["link"]


def test_the_package_uses_neither_rmtree_nor_temporary_directory():
    """Both would delete the contents of bind mounts."""
    calls = re.compile(rb"rmtree\(|import .*\brmtree|TemporaryDirectory")
    sources = Path(pytest_flux.__file__).parent.rglob("*.py")
    assert [str(path) for path in sources if calls.search(path.read_bytes())] == []


def test_the_links_at_the_top_are_removed_last(tmp_path: Path) -> None:
    """``discard_tree()`` removes top-level symlinks after all files.

    If a nested broker is killed halfway, a remaining link proves that the enclosing instance may remove the rest.
    """
    (top := tmp_path / "top").mkdir()
    for number in range(10):
        (top / f"link{number}").symlink_to("nowhere")
        (top / f"directory{number}" / "inner").mkdir(parents=True)
        (top / f"directory{number}" / "inner" / "file").touch()
        (top / f"file{number}").touch()
    with mock.patch.object(unpatched.os, "unlink", wraps=unpatched.os.unlink) as unlink:
        discard_tree(str(top))
    removed = [call.args[0][:4] for call in unlink.call_args_list]
    assert (removed, top.exists()) == (["file"] * 20 + ["link"] * 10, False)
