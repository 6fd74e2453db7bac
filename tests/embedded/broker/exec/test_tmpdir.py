"""A job loses a TMPDIR that others can modify, but never because of this machine or our namespaces."""

import os
import re
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.broker.exec import unsafe_tmpdir
from pytest_flux.protocol import changes
from tests.integration import FLUX_START

pytestmark = [pytest.mark.slow, pytest.mark.flux(findings="ignore:flux-pitfall")]

REPLACEMENT = r"/.*/jobtmp-[^/]+/tmp"
OLDER_SITE = {"pytest-flux": {"flux-version": "0.88.0"}}


@pytest.fixture
def places(tmp_path):
    """A working directory with directories of several modes."""
    for name, mode in {"private": 0o700, "open": 0o777, "open/private": 0o700, "sticky": 0o1777}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name).chmod(mode)
    (tmp_path / "file").touch()
    (tmp_path / "open/link").symlink_to(tmp_path / "private")
    (tmp_path / "link-to-open").symlink_to("open")
    (tmp_path / "link-to-private").symlink_to("private")
    return tmp_path


def tmpdir_of_job(flux, value, cwd):
    done = flux.run(["flux", "run", f"--env=TMPDIR={value}", "printenv", "TMPDIR"], cwd=cwd, check=True)
    tmpdir = done.stdout.removesuffix("\n")
    assert ("resetting TMPDIR=/tmp" in done.stderr) == (tmpdir != value)
    return tmpdir


@pytest.mark.since(changes.SAFE_TMPDIR)
def test_only_a_safe_directory_is_kept(engine, places):
    safe = ["private", f"{places}/private/", "sticky", "link-to-private", f"{places}/new", "/tmp/"]
    unsafe = ["open", f"{places}/open/private", "open/link", "link-to-open", "open/new", "file", "no/parent"]
    with pytest_flux.start(broker=engine) as flux:
        assert [tmpdir_of_job(flux, each, places) for each in safe] == safe
        assert all(re.fullmatch(REPLACEMENT, tmpdir_of_job(flux, each, places)) for each in unsafe)
    assert (places / "new").is_dir()
    assert not (places / "open/new").exists()


@pytest.mark.parametrize("command", ["flux run", "flux run --env=-*", "flux alloc -n1 flux run"])
def test_a_job_of_a_test_never_gets_the_real_tmp(engine, places, command):
    show = ["--env=TMPDIR=no/parent", "/bin/sh", "-c", 'test -d "$TMPDIR" && echo "$TMPDIR"']
    with pytest_flux.start(broker=engine) as flux:
        done = flux.run([*command.split(), *show], cwd=places, check=True)
    assert re.fullmatch(REPLACEMENT, done.stdout.strip())
    assert "resetting TMPDIR=/tmp" in done.stderr
    assert done.stderr.count(f"pytest-flux replaces /tmp with the empty directory {done.stdout}") == 1
    assert not os.path.exists(done.stdout.strip())


def test_a_nested_instance_without_an_environment_belongs_to_the_test(places):
    with pytest_flux.start(broker="embedded") as flux:
        command = "flux alloc -n1 --env='-*' --env=PATH flux run --env=TMPDIR=open printenv TMPDIR"
        assert re.fullmatch(REPLACEMENT, flux.run(command, cwd=places, check=True).stdout.strip())


def test_flux_start_resets_tmpdir_as_flux_does(places):
    argv = [*FLUX_START, "--broker=embedded", "-s1", "flux", "run", "--env=TMPDIR=open", "printenv", "TMPDIR"]
    assert subprocess.run(argv, cwd=places, capture_output=True, text=True, check=True).stdout == "/tmp\n"


def test_an_older_site_keeps_any_directory(places):
    with pytest_flux.start(broker="embedded", conf=OLDER_SITE) as flux:
        assert [tmpdir_of_job(flux, each, places) for each in ("open", "file")] == ["open", "file"]
        flux.submit('test "${FLUX_JOB_TMPDIR##*-}" = "$FLUX_JOB_ID"').check()


@pytest.mark.since(changes.SAFE_TMPDIR)
def test_the_directory_of_a_job_cannot_be_guessed(engine):
    with pytest_flux.start(broker=engine) as flux:
        path, job = flux.submit('echo "$FLUX_JOB_TMPDIR"; echo $FLUX_JOB_ID').output(text=True).stdout.splitlines()
    assert re.fullmatch(f"jobtmp-0-{job}-[0-9A-Za-z]{{6}}", os.path.basename(path))


@pytest.mark.parametrize("is_private", [True, False])
def test_group_may_write_only_if_it_is_private(tmp_path, monkeypatch, is_private):
    monkeypatch.setattr(unsafe_tmpdir, "_is_private_group", lambda gid: is_private)
    directory = tmp_path / "tmp"
    directory.mkdir()
    directory.chmod(0o770)
    danger = unsafe_tmpdir.find_danger(str(directory), [str(tmp_path)])
    assert danger == (None if is_private else f"other users can write to {directory}")


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_directory_of_another_user_is_unsafe(tmp_path):
    (tmp_path / "theirs/mine").mkdir(0o700, parents=True)
    os.chown(tmp_path / "theirs", 12345, -1)
    danger = unsafe_tmpdir.find_danger(f"{tmp_path}/theirs/mine", [str(tmp_path)])
    assert danger == f"{tmp_path}/theirs belongs to another user"


SUITE = """
import pytest

@pytest.mark.flux(size=2)
def test_it(flux_instance, tmp_path):
    for tmpdir in (tmp_path, tmp_path / "new"):
        output = flux_instance.submit(["printenv", "TMPDIR"], nodes=2, env={"TMPDIR": str(tmpdir)}).output(text=True)
        assert (output.stdout, output.stderr) == (f"{tmpdir}\\n" * 2, "")
    command = "TMPDIR=$PWD flux alloc -n1 flux run printenv TMPDIR"
    assert flux_instance.run(command, cwd=tmp_path, check=True).stdout == f"{tmp_path}\\n"
"""


def run_suite(directory, *options, prefix=()):
    (directory / "test_it.py").write_text(SUITE)
    argv = [*prefix, sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "test_it.py", *options]
    done = subprocess.run(argv, cwd=directory, capture_output=True, text=True, umask=0o002, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_tmp_path_in_a_workspace_that_everyone_can_modify(engine, short_path):
    # A nested instance of flux-core has its sockets in TMPDIR.
    (short_path / "open").mkdir()
    (short_path / "open").chmod(0o777)
    run_suite(short_path, f"--flux-broker={engine}", "--basetemp=open/base")


@pytest.mark.needs("bubblewrap")
def test_tmp_path_in_a_user_namespace(engine, places):
    # As on a login node, root's files seem to belong to nobody, unless root runs the tests.
    run_suite(places, f"--flux-broker={engine}", prefix=["bwrap", "--unshare-user", "--dev-bind", "/", "/"])


@pytest.mark.needs("bubblewrap")
def test_directories_of_a_sandbox():
    umask = os.umask(0)
    try:
        with pytest_flux.start(broker="embedded", sandbox="/p/scratch/user") as flux:
            assert tmpdir_of_job(flux, "/p/scratch/user/tmp", "/tmp") == "/p/scratch/user/tmp"
    finally:
        os.umask(umask)
