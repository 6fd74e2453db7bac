"""``sandbox_copy=``: jobs change their project, and the real one stays as it is."""

import os
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import InstanceError
from pytest_flux.sandbox import MIRROR, SandboxError, copies

needs_bubblewrap = pytest.mark.needs("bubblewrap")

TEXTS = ("input", "src/main.c", "out/old", ".git/HEAD", ".git/hooks/hook", "data/deep/small", "../shared/file")
HUGE = 10 * 2**30


def make_sparse(path, size):
    path.touch()
    os.truncate(path, size)


def times_of_change(directory):
    return {path: path.lstat().st_ctime_ns for path in directory.rglob("*")}


@pytest.fixture(scope="module")
def project():
    """A project with each kind of large part and of link. No test may change it."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        project = Path(name, "project")
        venv.create(project / "env", symlinks=True)
        for path in TEXTS:
            (project / path).parent.mkdir(parents=True, exist_ok=True)
            (project / path).write_text("precious\n")
        for path in ("huge", "solver", "restart"):
            make_sparse(project / path, HUGE)
        for number in range(5):
            make_sparse(project / f"data/{number}", copies.LARGE_FILE_BYTES)
        os.utime(project / "src/main.c", (1000, 1000))
        (project / "src/main.c").chmod(0o751)
        (project / "inward").symlink_to(project / "input")
        (project / "absolute").symlink_to(f"{name}/shared")
        (project / "relative").symlink_to("../shared")
        (project / "climbing").symlink_to("../" * 30 + f"{name}/shared")
        before = times_of_change(Path(name))
        yield project
        assert times_of_change(Path(name)) == before


@pytest.fixture
def site(project, monkeypatch):
    monkeypatch.chdir(project)
    with pytest_flux.start(broker="embedded", sandbox_copy=project) as instance:
        yield instance


def words(site, script):
    """The output of a script, on which jobs and run() must agree although each has its own mounts."""
    output = site.submit(script).output(text=True).stdout
    assert site.run(script).stdout == output
    return output.split()


@needs_bubblewrap
def test_jobs_change_the_copy_and_read_the_large_parts(site, project):
    assert words(site, "stat -c '%Y %a' src/main.c; stat -c %s huge") == ["1000", "751", str(HUGE)]
    assert words(site, "find data -name small; cat .git/HEAD") == ["data/deep/small", "precious"]
    assert words(site, "for f in src huge data .git env; do touch $f && echo $f; done") == ["src"]
    script = f"#!/bin/sh -e\ncd {project}; echo changed >inward; flux run cat input >log; rm -r src"
    site.run("flux batch -n1", input=script, check=True)
    site.wait_all()[-1].check()
    assert site.path("log").read_text() == "changed\n"
    assert not site.path("src").exists()


@pytest.mark.slow
@needs_bubblewrap
def test_nobody_writes_through_a_link(site):
    for link in ("absolute", "relative", "climbing"):
        site.program(f"{link}/file")
        assert words(site, f"echo lost >{link}/file; cat {link}/file") == ["precious"]
        with pytest.raises(ValueError, match="not in a directory of the sandbox"):
            site.path(f"{link}/file")
        assert not (site.path(".") / link).exists()
    with pytest.raises(ValueError, match="leads to the real"):
        site.path("env/bin/python")
    assert not (site.path("env/bin") / "python").exists()


@pytest.mark.slow
@needs_bubblewrap
def test_the_test_replaces_files_in_large_parts(site, project):
    assert site.path("data/deep/small").read_text() == "precious\n"
    site.path("data/deep/small").write_text("one\n")
    site.path("data/0").write_text("two\n")
    with pytest.raises(ValueError, match=r"has not copied .*restart, because it is large"):
        site.path("restart")
    (site.path(".") / "restart").unlink()
    site.path("restart").write_text("three\n")
    site.program("./solver", stdout="four\n")
    assert words(site, "cat data/deep/small data/0 restart; ./solver") == ["one", "two", "three", "four"]
    assert words(site, "echo lost >data/1; wc -c <data/1") == [str(copies.LARGE_FILE_BYTES)]
    site.program("env/bin/pip")
    assert words(site, "env/bin/python -c 'import sys; print(sys.prefix)'") == [f"{project}/env"]


@needs_bubblewrap
@pytest.mark.slow
def test_stand_in_replaces_the_interpreter_of_the_test(project):
    program = """
import pytest_flux

with pytest_flux.start(broker="embedded", sandbox_copy=".", clock="manual") as site:
    python = site.program("env/bin/python")
    script = "#!/bin/sh\\n. env/bin/activate; sleep 3600; python prepare.py; flux run env/bin/python train.py"
    site.run("flux batch -n1", input=script, check=True, timeout=30)
    site.wait_all()[0].check()
    assert [call.argv[1] for call in python.calls] == ["prepare.py", "train.py"]
"""
    places = [str(Path(pytest_flux.__file__).parent.parent), *sys.path]
    environ = {**os.environ, "PYTHONPATH": os.pathsep.join(places)}
    subprocess.run([project / "env/bin/python", "-c", program], cwd=project, env=environ, check=True)


@pytest.mark.slow
@needs_bubblewrap
def test_nested_directories_and_a_hidden_link(project):
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        link = Path(name, "link")
        link.symlink_to(project)
        copied = (link, project / ".git/hooks")
        with pytest_flux.start(broker="embedded", sandbox=project / "out", sandbox_copy=copied) as site:
            done = site.run("ls out; mv .git/hooks moved && ls moved", cwd=link, check=True)
            assert done.stdout == "hook\n"
            assert site.path(project / "moved/hook").exists()


@needs_bubblewrap
def test_too_much_is_refused(tmp_path):
    for number in range(33):
        make_sparse(tmp_path / str(number), copies.LARGE_FILE_BYTES)
    with pytest.raises(InstanceError, match="more than 512 MiB of small files: in sandbox_copy=, name only"):
        pytest_flux.start(broker="embedded", sandbox_copy=tmp_path)


def test_limits_on_entries_and_mounts(project, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(copies, "MAX_ENTRIES", 5)
        with pytest.raises(SandboxError, match="more than 5 files"):
            copies.copy_directory(str(project), str(tmp_path), ())
    assert not os.listdir(tmp_path)
    monkeypatch.setattr(copies, "LARGE_DIRECTORY_ENTRIES", 0)
    monkeypatch.setattr(copies, "MAX_PLACEHOLDERS", 5)
    mounted = copies.copy_directory(str(project), str(tmp_path), ())
    assert [os.path.basename(path) for path in mounted] == [".git", "data", "env", "out", "src"]
    assert os.readlink(f"{tmp_path}{project}/huge") == f"{MIRROR}{project}/huge"


@pytest.mark.parametrize(
    ("directory", "message"),
    [
        ("/only-at-the-site", "does not exist"),
        (__file__, "is a file"),
        ("/usr", "part of the system"),
        ("/tmp", "both empty and a copy"),
    ],
    ids=["missing", "file", "system", "private"],
)
def test_impossible_directory(directory, message):
    with pytest.raises(InstanceError, match=f"sandbox_copy=.*{message}"):
        pytest_flux.start(broker="embedded", sandbox_copy=directory)


@pytest.mark.slow
@needs_bubblewrap
def test_read_only_directory_refuses_only_jobs(tmp_path):
    reference = tmp_path / "reference"
    (reference / "env").mkdir(parents=True)
    (reference / "movable").mkdir(0o555)
    for name in ("log", "old", "env/pyvenv.cfg"):
        (reference / name).touch()
    reference.chmod(0o555)
    with pytest_flux.start(broker="embedded", sandbox_copy=tmp_path) as site:
        place = site.path(reference)
        changes = [
            (place / "joined").touch,
            (place / "old").unlink,
            lambda: (place / "movable").rename(place.parent / "moved"),
            lambda: subprocess.run(["touch", "child"], cwd=site.path(reference), check=True),
            lambda: subprocess.run(["mv", site.path(reference / "child"), place / "renamed"], check=True),
            lambda: subprocess.run(["mkdir", "-p", site.path(reference / "deep/new")], check=True),
            lambda: site.path(reference / "env/pyvenv.cfg").write_text("changed"),
            lambda: site.program(reference / "solver"),
        ]
        for change in changes:
            change()
            assert site.submit("touch new", cwd=reference).wait().returncode == 1
        (place / "last").touch()
        assert "Permission denied" in site.run("touch new", cwd=reference).stderr
        site.run("./solver && echo line >>log && chmod u+w . && touch new && chmod u-w .", cwd=reference, check=True)
        (place / "chosen").touch()
        place.chmod(0o755)
        site.run("rm new", cwd=reference, check=True)
        place.chmod(0o555)
    assert not place.exists()
    assert sorted(os.listdir(reference)) == ["env", "log", "movable", "old"]


@pytest.mark.slow
@needs_bubblewrap
def test_directories_can_be_added_to_a_read_only_one(tmp_path):
    (tmp_path / "reference/nested").mkdir(parents=True)
    (tmp_path / "reference").chmod(0o555)
    settings = {"sandbox": tmp_path / "reference/out", "sandbox_copy": (tmp_path, tmp_path / "reference/nested")}
    with pytest_flux.start(broker="embedded", **settings) as site:
        site.run("touch out/new nested/new", cwd=tmp_path / "reference", check=True)


@needs_bubblewrap
def test_a_job_can_replace_an_empty_subdirectory_of_a_copy(project):
    with pytest_flux.start(broker="embedded", sandbox=project / "out", sandbox_copy=project) as site:
        script = f"cd {project} && rm -r out && mkdir out && touch out/new && ls out"
        assert words(site, script) == ["new"]
        assert os.listdir(site.path(project / "out")) == ["new"]


@pytest.mark.parametrize(("top", "expected"), [(0o750, 0o750), (0o2555, 0o2755)])
def test_permissions_are_preserved_but_the_named_directory_is_writable(tmp_path, top, expected):
    modes = {"shared": 0o2775, "shared/plain": 0o777, "sticky": 0o1777, "locked": 0o2555, "program": 0o2755}
    (real := tmp_path / "real").mkdir()
    (real / "program").touch()
    for name, mode in modes.items():
        if name != "program":
            (real / name).mkdir()
        (real / name).chmod(mode)
    real.chmod(top)
    copies.copy_directory(str(real), f"{tmp_path}/storage", ())
    found = {name: Path(f"{tmp_path}/storage{real}/{name}").stat().st_mode & 0o7777 for name in (*modes, ".")}
    assert found == {**modes, ".": expected}


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give a file away")
def test_the_copy_of_another_users_program_is_not_set_uid(tmp_path):
    (program := tmp_path / "real/program").parent.mkdir()
    program.touch()
    os.chown(program, 65534, -1)
    program.chmod(0o4755)
    copies.copy_directory(str(program.parent), f"{tmp_path}/storage", ())
    assert Path(f"{tmp_path}/storage{program}").stat().st_mode & 0o7777 == 0o755


@needs_bubblewrap
@pytest.mark.slow
@pytest.mark.parametrize(("count", "is_copied"), [(5, True), (33, False)])
def test_the_neighbors_of_a_named_subdirectory_are_copied_only_if_they_fit(tmp_path, count, is_copied):
    (tmp_path / "data/cache").mkdir(parents=True)
    for number in range(count):
        make_sparse(tmp_path / f"data/{number}", copies.LARGE_FILE_BYTES)
    with pytest_flux.start(broker="embedded", sandbox_copy=(tmp_path, tmp_path / "data/cache")) as site:
        site.run("test -s data/0 && touch new data/cache/new", cwd=tmp_path, check=True)
        assert (site.run("echo >data/0", cwd=tmp_path).returncode == 0) == is_copied
    assert (tmp_path / "data/0").stat().st_size == copies.LARGE_FILE_BYTES
