"""The test's own code cannot change a real file through a link in a sandbox."""

import inspect
import os
import pickle
import posix
import random
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import nullcontext, suppress
from os import lchown, utime
from pathlib import Path
from unittest import mock

import pytest

import pytest_flux
from pytest_flux import _host
from pytest_flux.sandbox import link_guard

pytestmark = pytest.mark.needs("bubblewrap")


def state_of(directory):
    """Any change of a file, even of its permissions, sets the time of change."""
    return {path: path.lstat().st_ctime_ns for path in [directory, *directory.rglob("*")]}


@pytest.fixture(scope="module")
def real():
    """Scratch files that play the part of the user's: ``project`` is copied, and ``home`` is read-only."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        for directory in ("project", "home"):
            Path(name, directory, "results/empty").mkdir(parents=True)
            for file in ("restart", "results/energy"):
                Path(name, directory, file).write_text("precious")
        yield Path(name)


@pytest.fixture(autouse=True)
def originals_stay(real):
    before = state_of(real)
    yield
    assert state_of(real) == before


@pytest.fixture(scope="module")
def site(real):
    with pytest_flux.start(broker="embedded", sandbox="/p/scratch", sandbox_copy=real / "project") as instance:
        yield instance


@pytest.fixture
def work(site, real, request):
    """A new private directory, in which a job has created links after the call of path()."""
    name = f"/p/scratch/{request.node.name}"
    place = site.path(name)
    place.mkdir()
    links = f"ln -s {real}/project/restart file; ln -s {real}/project latest; ln -s {real}/home/new dangling"
    site.run(f"{links}; echo mine >mine", cwd=name, check=True)
    return place


def with_descriptor(path, function):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        function(descriptor)
    finally:
        os.close(descriptor)


def remove_with_fwalk(top):
    for _, _, names, descriptor in os.fwalk(top, topdown=False):
        for name in names:
            os.unlink(name, dir_fd=descriptor)


CHANGES = {
    "write": lambda work: (work / "file").write_text("lost"),
    "append": lambda work: open(os.fsencode(work / "file"), "a").close(),
    "update": lambda work: (work / "file").open("r+").close(),
    "create": lambda work: (work / "dangling").touch(),
    "truncate": lambda work: os.truncate(work / "file", 0),
    "truncating-open": lambda work: os.open(work / "file", os.O_RDONLY | os.O_TRUNC),
    "touch": lambda work: (work / "file").touch(),
    "chmod": lambda work: (work / "file").chmod(0),
    "chown": lambda work: os.chown(work / "file", os.getuid(), -1),
    "utime-following": lambda work: os.utime(work / "file", follow_symlinks=True),
    "utime-below-a-link": lambda work: os.utime(work / "latest/restart", follow_symlinks=False),
    "utime-with-slash": lambda work: os.utime(f"{work}/latest/", follow_symlinks=False),
    "lchown-below-a-link": lambda work: os.lchown(work / "latest/restart", os.getuid(), -1),
    "setxattr": lambda work: os.setxattr(work / "file", "user.lost", b""),
    "removexattr": lambda work: os.removexattr(work / "file", "user.lost"),
    "copy": lambda work: shutil.copy(work / "mine", work / "latest"),
    "copystat": lambda work: shutil.copystat(work / "mine", work / "file", follow_symlinks=False),
    "unlink": lambda work: (work / "latest/restart").unlink(),
    "rmdir": lambda work: (work / "latest/results/empty").rmdir(),
    "mkdir": lambda work: (work / "latest/a/b").mkdir(parents=True),
    "rmtree": lambda work: shutil.rmtree(work / "latest/results"),
    "rmtree-with-slash": lambda work: shutil.rmtree(f"{work}/latest/", ignore_errors=True),
    "rename-from": lambda work: (work / "latest/restart").rename(work / "moved"),
    "rename-to": lambda work: (work / "mine").replace(work / "latest/restart"),
    "move": lambda work: shutil.move(work / "latest/results", work / "moved"),
    "symlink": lambda work: (work / "latest/link").symlink_to("restart"),
    "hard-link-from": lambda work: os.link(work / "latest/restart", work / "same"),
    "hard-link-dir_fd": lambda work: with_descriptor(work, lambda fd: os.link("file", work / "same", src_dir_fd=fd)),
    "hard-link-to": lambda work: os.link(work / "mine", work / "latest/same"),
    "parent-of-target": lambda work: (work / "latest/../home/restart").unlink(),
    "relative": lambda work: (os.chdir(work), os.unlink("latest/restart")),
    "after-chdir": lambda work: (os.chdir(work / "latest"), os.chdir("results"), os.unlink("energy")),
    "dir_fd": lambda work: with_descriptor(work, lambda fd: os.unlink("latest/restart", dir_fd=fd)),
    "open-with-dir_fd": lambda work: with_descriptor(work, lambda fd: os.open("file", os.O_WRONLY, dir_fd=fd)),
    "descriptor": lambda work: with_descriptor(work / "file", lambda fd: os.chmod(fd, 0)),
    "fwalk": lambda work: remove_with_fwalk(work / "latest/results"),
}


@pytest.mark.parametrize("change", CHANGES)
def test_change_is_refused(work, monkeypatch, change):
    monkeypatch.chdir(".")
    with pytest.raises(PermissionError, match=r"leads out of the sandbox, to the real /var/tmp/.*path\(\)"):
        CHANGES[change](work)


def test_links_can_be_read_copied_and_removed(work, real):
    assert (work / "file").read_text() == (work / "latest/restart").read_text() == "precious"
    assert (work / "latest").resolve() == real / "project"
    (work / "latest/results").mkdir(exist_ok=True)
    with pytest.raises(FileNotFoundError):
        (work / "dangling/below").unlink()
    shutil.copytree(work, f"{work}.copy", symlinks=True)
    (work / "mine").replace(work / "file")
    (work / "latest").rename(work / "previous")
    (work / "previous").unlink()
    shutil.rmtree(f"{work}.copy")
    assert sorted(os.listdir(work)) == ["dangling", "file"]


def test_the_attributes_of_a_link_itself_can_be_changed(work):
    link = work / "file"
    os.utime(link, (7, 7), follow_symlinks=False)
    os.chown(link, os.getuid(), -1, follow_symlinks=False)
    lchown(link, os.getuid(), -1)
    os.link(link, work / "same", follow_symlinks=False)
    shutil.copy2(link, work / "copy", follow_symlinks=False)
    assert [(work / name).lstat().st_mtime for name in ("file", "same", "copy")] == [7, 7, 7]


def test_a_hard_link_is_refused_only_if_it_would_share_the_real_file(work):
    # Whether a plain os.link() follows its source depends on the version of Python.
    (work / "harmless").symlink_to("mine")
    posix.link(work / "harmless", work / "trial")
    follows = not (work / "trial").is_symlink()
    with pytest.raises(PermissionError) if follows else nullcontext():
        os.link(work / "file", work / "same")
    assert (work / "same").is_symlink() != follows


def test_a_link_can_simulate_a_full_disk(work):
    (work / "out").symlink_to("/dev/full")
    with pytest.raises(OSError, match="No space left"):
        (work / "out").write_text("result")


def test_a_link_can_lead_to_the_captured_output(work, capfd):
    (work / "log").symlink_to("/dev/stderr")
    (work / "log").write_text("progress")
    assert capfd.readouterr().err == "progress"


def test_output_that_goes_to_a_real_file_is_guarded(work, real, capfd):
    (work / "log").symlink_to("/dev/stderr")
    with open(real / "home/restart") as file:
        # capfd restores the descriptor.
        os.dup2(file.fileno(), 2)
    with pytest.raises(PermissionError, match="leads out of the sandbox"):
        (work / "log").write_text("lost")


def test_output_is_guarded_if_its_file_has_another_name(work, capfd):
    (work / "log").symlink_to("/dev/stderr")
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        first, second = Path(directory, "first"), Path(directory, "second")
        first.write_text("precious")
        os.link(first, second)
        with open(first) as file:
            os.dup2(file.fileno(), 2)
        first.unlink()
        with pytest.raises(PermissionError, match="leads out of the sandbox"):
            (work / "log").write_text("lost")
        assert second.read_text() == "precious"


def test_wrapped_functions_work_like_the_originals(site, work):
    class Backend:
        chmod = os.chmod

    Backend().chmod(work, 0o700)
    assert work.stat().st_mode & 0o777 == 0o700
    assert (os.chown, inspect.signature(os.chown)) == (posix.chown, inspect.signature(posix.chown))
    assert type(mock.create_autospec(os.chmod)).__mro__[1] is type(mock.create_autospec(posix.chmod)).__mro__[1]
    assert os.utime in os.supports_follow_symlinks & os.supports_dir_fd & os.supports_fd
    assert os.lchown not in os.supports_dir_fd
    assert pickle.loads(pickle.dumps(os.chmod)) is os.chmod
    before = os.chmod
    with mock.patch("os.utime") as utime:
        site.path("/p/scratch")
        assert (os.utime, os.chmod) == (utime, before)


@pytest.mark.slow
def test_functions_are_wrapped_before_the_first_path(tmp_path):
    (tmp_path / "data").touch()
    program = """if True:
        import os, pytest_flux
        with pytest_flux.start(broker="embedded", sandbox="/p/scratch", sandbox_copy=os.getcwd()) as flux:
            flux.run("ln -s $PWD/data /p/scratch/", check=True)
            os.utime(flux.path("/p/scratch") / "data", (0, 0), follow_symlinks=False)
    """
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=60)


def test_a_function_is_wrapped_after_its_mock_has_ended(site, work, monkeypatch):
    monkeypatch.setattr(os, "utime", posix.utime)
    with mock.patch("os.utime"):
        site.path("/p/scratch")
    shutil.copy2(work / "file", work / "copy", follow_symlinks=False)
    assert (work / "copy").lstat().st_mtime_ns == (work / "file").lstat().st_mtime_ns


def test_a_built_in_function_that_serves_as_a_mock_is_not_wrapped(site, monkeypatch):
    record = [].append
    monkeypatch.setattr(os, "utime", record)
    site.path("/p/scratch/recorded").write_text("")
    assert os.utime is record


@pytest.mark.usefixtures("work")
def test_pyfakefs_replaces_a_wrapped_function():
    with pytest.importorskip("pyfakefs.fake_filesystem_unittest").Patcher() as patcher:
        patcher.fs.create_file("/only/faked")
        utime("/only/faked", (7, 7))
        assert os.stat("/only/faked").st_mtime == 7


def test_changes_that_cannot_happen_fail_as_usual(work):
    (work / "latest/absent").unlink(missing_ok=True)
    shutil.rmtree(work / "latest/absent", ignore_errors=True)
    with pytest.raises(FileNotFoundError):
        (work / "latest/absent").rmdir()


def test_tarfile_sets_the_owners_of_links(work, monkeypatch):
    with tarfile.open(work / "all.tar", "w") as archive:
        archive.add(work / "file", "file")
    # Only root sets owners.
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with tarfile.open(work / "all.tar", errorlevel=2) as archive:
        archive.extraction_filter = lambda member, _: member
        archive.extractall(work / "out")
    assert (work / "out/file").is_symlink()


def test_open_directory_does_not_affect_relative_names(work, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with_descriptor(work, lambda _: Path("file").touch())
    assert os.listdir(tmp_path) == ["file"]


def test_links_that_stay_inside_are_writable(site, work):
    site.run(f"ln -s mine same; ln -s {os.devnull} nothing; ln -s loop loop", cwd=work, check=True)
    (work / "same").write_text("changed")
    (work / "nothing").write_text("gone")
    site.path(work / "file").write_text("copy")
    assert site.run("cat mine file", cwd=work).stdout == "changedcopy"
    with pytest.raises(OSError, match="Too many levels"):
        (work / "loop").write_text("")


def test_real_names_still_work(site, monkeypatch):
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        link = site.path("/p/scratch") / "visited"
        link.symlink_to(name)
        Path(name, "results").mkdir()
        Path(name, "results/old").touch()
        monkeypatch.chdir(link)
        with_descriptor(link, os.listdir)
        os.chdir(name)
        Path("new").touch()
        shutil.rmtree(f"{name}/results")
        assert os.listdir(name) == ["new"]


@pytest.mark.slow
def test_links_to_and_from_a_writable_directory(real, tmp_path):
    settings = {"sandbox": "/p/scratch", "sandbox_copy": real / "project", "statedir": tmp_path}
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as other,
        pytest_flux.start(broker="embedded", **settings) as site,
    ):
        links = f"ln -s {tmp_path} /p/scratch/out; ln -s {real}/project/restart .; ln -s {other} other"
        site.run(links, cwd=tmp_path, check=True)
        (site.path("/p/scratch") / "out/log").write_text("one")
        (tmp_path / "other/log").write_text("two")
        assert (tmp_path / "log").read_text() + Path(other, "log").read_text() == "onetwo"
        for name in ("restart", "other/log"):
            with pytest.raises(PermissionError, match="leads out of the sandbox"):
                site.path(tmp_path / "log").parent.joinpath(name).write_text("lost")


@pytest.mark.slow
def test_own_link_to_an_original_is_writable(tmp_path):
    (tmp_path / "work").mkdir()
    (tmp_path / "project").mkdir()
    (tmp_path / "work/link").symlink_to(tmp_path / "project")
    settings = {"sandbox_copy": tmp_path / "project", "statedir": tmp_path / "work"}
    with pytest_flux.start(broker="embedded", **settings) as site:
        copy = site.path(tmp_path / "project")
        (tmp_path / "work/link/report").touch()
        assert (os.listdir(tmp_path / "project"), os.listdir(copy)) == (["report"], [])


@pytest.mark.slow
def test_removed_sandboxes_are_forgotten(tmp_path):
    with pytest_flux.start(broker="embedded", sandbox=True) as site:
        site.path("/tmp")
        directory = site.lifecycle.run.sandbox.directory
        assert directory in link_guard.guard_links.__self__._sandboxes
    (tmp_path / "any").touch()
    assert directory not in link_guard.guard_links.__self__._sandboxes


@pytest.mark.slow
def test_links_in_tmp_path_stay_guarded_until_the_test_ends(real, tmp_path, monkeypatch):
    with pytest_flux.start(broker="embedded", sandbox_copy=real / "project") as site:
        site.run(["ln", "-s", str(real / "project"), str(tmp_path / "latest")], check=True)
        work, directory = site.path(tmp_path), site.lifecycle.run.sandbox.directory
    with pytest.raises(PermissionError, match="leads out of the sandbox"):
        (work / "latest/restart").write_text("lost")
    monkeypatch.setattr(_host.current(), "current_test", lambda: "the next test")
    (tmp_path / "any").touch()
    assert directory not in link_guard.guard_links.__self__._sandboxes


@pytest.mark.slow
def test_a_removed_sandbox_does_not_guard_later_links(tmp_path):
    for name in ("first", "second"):
        with pytest_flux.start(broker="embedded", sandbox="/p/scratch") as site:
            link = site.path(tmp_path) / name
            link.symlink_to(site.path("/p/scratch"))
            (link / "input").write_text(name)
            assert site.run(["cat", "/p/scratch/input"]).stdout == name


@pytest.mark.slow
def test_without_tests_the_guard_ends_with_the_sandbox(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.setattr(_host, "_hosts", [_host.NO_HOST])
    with pytest_flux.start(broker="embedded", sandbox=True, attrs={"statedir": tmp_path}) as site:
        (site.path(tmp_path) / "latest").symlink_to(tmp_path_factory.mktemp("results"))
        with pytest.raises(PermissionError, match="leads out of the sandbox"):
            (tmp_path / "latest/result").write_text("refused")
    (tmp_path / "latest/result").write_text("wanted")


def reachable(top, depth):
    """The names that a careless test could form below ``top``, with the content of a directory before it."""
    with suppress(OSError):
        for name in sorted(os.listdir(top)) if depth else ():
            yield from reachable(top / name, depth - 1)
            yield top / name


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 11))])
def test_random_links(real, seed):
    chance = random.Random(seed)
    tops = ["/p/scratch", f"{real}/project"]
    directories = [*tops, f"{real}/project/results"]
    # No link leads above the scratch files, so a broken guard harms nothing else.
    targets = [*map(str, real.rglob("*")), f"{real}/home/new", "/p/scratch/link0", f"{real}/project/link1"]
    commands = []
    for number in range(12):
        directory, target = chance.choice(directories), chance.choice(targets)
        spellings = [target, "../" * 30 + target, os.path.relpath(target, directory)]
        commands.append(f"ln -s {chance.choice(spellings)} {directory}/link{number}")
    writes = [
        lambda path: path.write_text("lost"),
        lambda path: (path / "new").touch(),
        lambda path: os.truncate(path, 0),
        lambda path: os.makedirs(path / "new.d/below"),
        lambda path: os.utime(path, (0, 0)),
        lambda path: shutil.copy(__file__, path),
        lambda path: shutil.copymode(real, path),
    ]
    removals = [
        Path.unlink,
        os.rmdir,
        lambda path: path.rename(f"{path}.old"),
        lambda path: shutil.rmtree(f"{path}/"),
        lambda path: shutil.move(path, f"{path}.moved"),
    ]
    refusals = 0
    with pytest_flux.start(broker="embedded", sandbox="/p/scratch", sandbox_copy=real / "project") as site:
        site.submit(" && ".join(commands)).check()
        paths = [path for top in tops for path in reachable(site.path(top), 3)]
        for changes in (writes, removals):
            for path in paths:
                for change in chance.sample(changes, len(changes)):
                    try:
                        change(path)
                    except OSError as error:
                        refusals += "leads out of the sandbox" in str(error)
        assert not site.path(real / "project/restart").exists()
    assert refusals
