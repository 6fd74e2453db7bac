"""File systems without programs, locks or sockets, and a /proc with nothing but processes.

Each test sets up its own restriction. The lane ``hardened`` runs other tests under all of them.
"""

import errno
import os
import subprocess
import sys

import pytest

from pytest_flux.environment.python_path import own_package
from pytest_flux.system import process_table
from pytest_flux.system.optional_features import forbids_programs
from tests.capabilities import lacks
from tests.lanes.hardened import compile_restrictions
from tests.lanes.support import Missing

FLUX_START = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded"]
PYTEST = [sys.executable, "-m", "pytest", "--flux-broker=embedded", "-p", "no:cacheprovider"]
WITH_NOEXEC = ["unshare", "-Urm", "sh", "-c", 'mount -t tmpfs -o noexec tmpfs "$TMPDIR" && exec "$@"', "sh"]


def run(*command, **environ):
    return subprocess.run(
        command, env=os.environ | environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200
    )


def assert_passed(done, count):
    assert (done.returncode, f" {count} passed in " in done.stdout) == (0, True), done.stdout + done.stderr


@pytest.fixture(scope="session")
def library(tmp_path_factory):
    directory = tmp_path_factory.mktemp("preload")
    if forbids_programs(str(directory)) or sys.platform != "linux":
        pytest.skip("cannot preload a library from TMPDIR")
    try:
        return str(compile_restrictions(directory))
    except Missing as missing:
        pytest.skip(str(missing))


@pytest.fixture
def no_locks(library, short_path):
    return {"LD_PRELOAD": library, "NO_LOCKS": str(errno.ENOSYS), "TMPDIR": str(short_path)}


STAND_INS = r"""
import os, subprocess, pytest

def test_call(flux_instance, tmp_path):
    solver = flux_instance.program("solver", stdout="42\n", status=3)
    assert os.path.islink(solver.path)
    (tmp_path / "alias").symlink_to(os.path.relpath(solver.path, tmp_path))
    # A shell would drop two of these, and add others.
    env = {"BASH_FUNC_module%%": "() { :; }", "a.b": "1\n"}
    for path in (solver.path, "./alias"):
        done = subprocess.run([path, "a b", ""], env=env, cwd=tmp_path, input=b"in", capture_output=True)
        assert (done.returncode, done.stdout, done.stderr) == (3, b"42\n", b"")
    assert [(call.argv, call.env) for call in solver.calls] == [(["solver", "a b", ""], env)] * 2

def test_resolved(flux_instance):
    done = subprocess.run([os.path.realpath(flux_instance.program("solver").path)], capture_output=True, text=True)
    assert (done.returncode, "noexec" in done.stderr, "TMPDIR" in done.stderr) == (126, True, True)

def test_flux_without_an_environment(flux_instance):
    env = {"PATH": "/nowhere", "FLUX_URI": flux_instance.uri}
    assert subprocess.check_output([f"{flux_instance.rundir}/bin/flux", "getattr", "size"], env=env) == b"1\n"

def test_batch(flux_instance):
    solver = flux_instance.program("solver")
    flux_instance.run("flux batch -n1 --wrap flux run solver", check=True)
    flux_instance.wait_all()
    assert len(solver.calls) == 1

@pytest.mark.flux(cluster="site.toml")
def test_large_job(flux_instance):
    solver = flux_instance.program("solver")
    flux_instance.submit(["solver"], nodes=64, tasks=2048).check()
    assert len(solver.calls) == 1

@pytest.mark.flux(sandbox="/p/app")
def test_sandbox(flux_instance):
    first, second = (flux_instance.program(f"/p/app/{name}", stdout=name) for name in "ab")
    script = "source /p/app/a; PATH=/p/app:$PATH flux run b; sh -c /p/app/b; echo ."
    assert flux_instance.run(["bash", "-ec", script], check=True).stdout == "abb.\n"
    assert (len(first.calls), len(second.calls)) == (1, 2)
"""


@pytest.mark.slow
@pytest.mark.needs("user namespaces")
def test_stand_ins_with_noexec(pytester, short_path):
    pytester.makepyfile(test_it=STAND_INS)
    pytester.makefile(".toml", site="[fake-resources]\nnnodes = 64\ncores-per-node = 32\n")
    selection = ["-k", "not sandbox"] if lacks("bubblewrap") else []
    done = run(*WITH_NOEXEC, *PYTEST, "-q", *selection, TMPDIR=str(short_path))
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"{5 if selection else 6} passed" in done.stdout


@pytest.mark.slow
@pytest.mark.needs("user namespaces")
def test_the_uri_of_a_starting_instance_with_noexec(short_path):
    script = "flux start -s2 sleep 600 & FLUX_URI=$(flux uri pid:$!) flux getattr size; kill $!; wait"
    done = run(*WITH_NOEXEC, *FLUX_START, "-s1", script, TMPDIR=str(short_path))
    assert done.stdout == "2\n", done.stderr


@pytest.mark.slow
@pytest.mark.needs("user namespaces")
@pytest.mark.skipif(own_package() is None, reason="needs flux-python")
def test_the_directory_of_the_bindings_with_noexec(short_path):
    done = run(*WITH_NOEXEC, *FLUX_START, "-s1", 'ls "$(flux config builtin python_path)"', TMPDIR=str(short_path))
    assert sorted(done.stdout.split()) == ["_flux", "flux"], done.stderr


@pytest.mark.slow
def test_only_the_users_statedir_needs_locks(no_locks, tmp_path):
    """Without file locks, nested instances and recovery from a dump or a copy work; using a statedir is rejected."""
    no_locks["NO_LOCKS"] = str(errno.ENOLCK)
    state, dump = tmp_path / "state", tmp_path / "dump.tar"
    state.mkdir()
    with_locks = run(
        *FLUX_START, "-s1", f"-Sstatedir={state}", f"flux kvs put a=1; flux dump -q {dump}", NO_LOCKS="0"
    )
    assert with_locks.returncode == 0, with_locks.stderr
    for source in (state, dump):
        done = run(*FLUX_START, f"--recovery={source}", "flux kvs get a", **no_locks)
        assert (done.stdout, "disk I/O" in done.stderr) == ("1\n", False), done.stderr
    script = f"flux job attach $(flux batch -n1 --output={tmp_path}/out --wrap flux run echo hi)"
    run(*FLUX_START, "-s1", script, **no_locks)
    assert (tmp_path / "out").read_text() == "hi\n"
    before = {file.name: file.read_bytes() for file in state.iterdir()}
    for options in (
        ["-s1", f"-Sstatedir={state}"],
        ["-s1", f"-Sstatedir={state}", f"-Scontent.restore={dump}"],
        [f"--recovery={state}", "--recovery-in-place"],
    ):
        done = run(*FLUX_START, *options, "echo started", **no_locks)
        assert (done.returncode, done.stdout) == (1, "")
        assert f"statedir {state}: its file system has no file locks" in done.stderr
    assert {file.name: file.read_bytes() for file in state.iterdir()} == before


@pytest.mark.slow
def test_pytest_without_locks(pytester, no_locks):
    pytester.makepyfile(
        test_it="""
        import pytest, pytest_flux

        common = pytest_flux.flux_instance(shared=True)

        @pytest.mark.parametrize("number", range(2))
        def test_shared(common, number):
            common.submit(["true"]).check()
        """
    )
    assert_passed(run(*PYTEST, "-n2", **no_locks), 2)
    done = run(*PYTEST, "--flux-keep-alive", **no_locks)
    assert done.returncode == 1
    assert "--flux-keep-alive needs file locks" in done.stdout


@pytest.mark.slow
def test_our_statedirs_need_no_lock(pytester, no_locks):
    pytester.makepyfile(
        test_it="""
        import pytest

        @pytest.mark.parametrize("personality", ["full", "system"])
        def test_kept(flux_instance_factory, personality):
            flux_instance_factory(personality=personality).submit(["true"]).check()
        """
    )
    assert_passed(run(*PYTEST, "--flux-keep=all", **no_locks), 2)
    assert run(*FLUX_START, "-s1", "-Sstatedir-cleanup=0", "echo started", **no_locks).stdout == "started\n"


@pytest.mark.slow
def test_a_directory_without_sockets_is_named_with_its_setting(pytester, library, short_path):
    environ = {"LD_PRELOAD": library, "NO_SOCKETS_IN": str(short_path)}
    pytester.makepyfile(
        test_it=f"""
        def test_default(flux_instance): pass
        def test_keyword(flux_instance_factory): flux_instance_factory(rundir="{short_path}/run")
        """
    )
    with_option = run(*PYTEST, f"--flux-rundir={short_path}", **environ)
    for setting, done in (
        ("TMPDIR", run(*FLUX_START, "-s1", "true", TMPDIR=str(short_path), **environ)),
        ("TMPDIR or the attribute rundir", run(*FLUX_START, "true", TMPDIR=str(short_path), **environ)),
        ("--test-rundir", run(*FLUX_START, "-s1", f"--test-rundir={short_path}", "true", **environ)),
        ("--flux-rundir", with_option),
        ("rundir=", with_option),
    ):
        assert done.returncode == 1
        assert f"cannot hold UNIX sockets (Operation not permitted); set {setting} to" in done.stdout + done.stderr


@pytest.mark.slow
def test_proc_with_only_processes(pytester):
    # Recent kernels also hide /proc/PID/net, unless whoever mounts /proc controls the network, as systemd does.
    mount = ["unshare", "-Urmnpf", "sh", "-c", 'mount -t proc -o subset=pid proc /proc && "$@"; exit', "sh"]
    if lacks("user namespaces") or run(*mount, "true").returncode:
        pytest.skip("cannot mount a private /proc")
    pytester.makepyfile(
        test_it="""
        import os, subprocess, sys

        def test_it(flux_instance):
            assert not os.path.exists("/proc/stat")
            flux_instance.submit(["true"]).check()
            assert flux_instance.run("sh -c 'flux uri pid:$$'", check=True).stdout == f"{flux_instance.uri}\\n"
            broker = flux_instance.getattr("broker.pid")
            attach = [sys.executable, "-m", "pytest_flux.launcher.flux_start", f"--attach={broker}"]
            assert subprocess.check_output([*attach, "flux", "getattr", "broker.pid"], text=True) == f"{broker}\\n"
        """
    )
    assert_passed(run(*mount, *PYTEST), 1)


@pytest.mark.skipif(not os.path.exists("/proc/stat"), reason="compares with /proc/stat")
def test_the_boot_time_is_the_same_without_proc_stat(monkeypatch):
    def missing(path, mode):
        raise FileNotFoundError(path)

    expected = process_table.boot_time()
    monkeypatch.setattr(process_table, "open", missing)
    monkeypatch.setattr(process_table, "_computed_boot_time", None)
    assert process_table.boot_time() == pytest.approx(expected, abs=2)
