"""A test that passes alone passes after any other, and a run leaves nothing behind."""

import os
import signal
import tempfile
import time
from pathlib import Path

import psutil
import pytest

import pytest_flux
from tests.capabilities import lacks
from tests.leaks import wait_for_end

REMEMBERING = """
    import functools, os, shutil, subprocess, pytest

    find = functools.cache(lambda: shutil.which("flux"))

    def flux(*words, **options):
        return subprocess.run([find(), *words], stdout=subprocess.PIPE, text=True, **options).stdout.strip()

    @pytest.mark.flux(role="guest")
    def test_first(flux_instance):
        assert flux("getattr", "rundir", env={}) == flux_instance.rundir
        assert find().endswith("/bin/flux")
        with open("path", "w") as file:
            file.write(find())
"""


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["function", "session"])
def test_remembered_flux_serves_the_current_instance(run, scope):
    source = """
    @pytest.mark.flux(clock="auto")
    def test_owner(flux_instance):
        assert flux("run", "sh", "-c", f"sleep 3600; {find()} getattr rundir") == flux_instance.rundir
        assert not os.path.lexists(os.path.dirname(find()) + "/.system-uri")

    @pytest.mark.flux(role="guest", size=2)
    def test_other_guest(flux_instance, flux_instance_factory):
        for role in ("guest", "owner"):
            with flux_instance.environ():
                flux_instance_factory(1, role=role).submit(["true"]).wait()
            # Check this first: without the link, `flux` would look for the machine's system instance.
            assert os.readlink(os.path.dirname(find()) + "/.system-uri") == flux_instance.uri
        assert flux("getattr", "size") == flux("getattr", "size", env={}) == "2"
        assert flux("exec", "echo", "allowed") == ""
        other = flux_instance_factory(1, role="guest")
        assert other.submit('env -i "PATH=$PATH" flux getattr size').output(text=True).stdout.strip() == "1"
    """
    run(REMEMBERING + source, "--flux-environ=test", f"--flux-scope={scope}").assert_outcomes(passed=3)
    assert not Path(Path("path").read_text()).parents[1].exists()


@pytest.mark.slow
def test_remembered_flux_is_read_only_in_a_sandbox(run):
    if lacks("bubblewrap"):
        pytest.skip("this system lacks bubblewrap")
    source = """
    @pytest.mark.flux(sandbox=True)
    def test_sandbox(flux_instance):
        assert flux("run", "sh", "-c", f"touch {find()} || {find()} getattr rundir") == flux_instance.rundir
    """
    run(REMEMBERING + source, "--flux-environ=test").assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.system_flux
def test_remembered_flux_runs_the_installed_one(run, system_flux):
    source = f"""
    @pytest.mark.flux(broker={str(system_flux)!r})
    def test_real(flux_instance):
        assert flux("version") == flux_instance.run([{str(system_flux)!r}, "version"]).stdout.strip()
    """
    run(REMEMBERING + source, "--flux-environ=test").assert_outcomes(passed=2)


@pytest.mark.slow
def test_remembered_flux_is_removed_after_sigkill(pytester):
    pytester.makepyfile(REMEMBERING + "\n    def test_killed(): os.kill(os.getpid(), 9)")
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-environ=test")
    assert result.ret == -signal.SIGKILL
    wait_until(lambda: not Path(Path("path").read_text()).parents[1].exists())


def test_monkeypatch_brings_no_dead_values_back(run, monkeypatch):
    monkeypatch.setenv("PATH", os.environ["PATH"])
    source = """
    import os, pytest

    def environ():
        return {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}

    BEFORE = environ()

    @pytest.mark.parametrize("step", ["block", "stand-in", "extended", "patched first", "last"])
    def test_patches(monkeypatch, flux_instance, step):
        assert environ() == BEFORE
        if step == "patched first":
            monkeypatch.setenv("FLUX_KVS_NAMESPACE", "job-1")
        with flux_instance.environ():
            if step == "stand-in":
                flux_instance.program("solver")
            if step == "extended":
                os.environ["PATH"] += ":/own"
                BEFORE["PATH"] += ":/own"
            monkeypatch.setenv("PATH", "/patched", prepend=":")
            monkeypatch.delenv("FLUX_URI")

    def test_exports(flux_instance):
        with flux_instance.environ():
            pass
        os.environ["FLUX_URI"] = flux_instance.uri

    def test_values_of_a_test_stay(flux_instance):
        assert os.environ.pop("FLUX_URI") == flux_instance.uri

    @pytest.fixture(scope="module")
    def exported(flux_instance):
        with flux_instance.environ():
            pass
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("FLUX_URI", flux_instance.uri)
            yield

    @pytest.mark.parametrize("number", range(2))
    def test_values_of_a_fixture_stay(exported, flux_instance, monkeypatch, number):
        assert os.environ["FLUX_URI"] == flux_instance.uri
        monkeypatch.delenv("FLUX_URI")
        with flux_instance.environ():
            pass
    """
    run(source, "--flux-scope=module", "--flux-environ=no").assert_outcomes(passed=9)


@pytest.mark.slow
def test_monkeypatch_brings_no_values_of_the_default_block_back(run):
    source = """
    import os

    BEFORE = dict(os.environ)

    def test_patches(monkeypatch, flux_instance):
        monkeypatch.setenv("PATH", "/patched", prepend=":")
        monkeypatch.delenv("FLUX_URI")

    def test_later():
        assert {name for name, _ in os.environ.items() ^ BEFORE.items()} == {"PYTEST_CURRENT_TEST"}
    """
    run(source).assert_outcomes(passed=2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("option", "ended"),
    [
        ("-n0", {"broker", "ours"}),
        ("-n1", {"broker", "ours"}),
        ("--flux-keep-programs", set()),
    ],
)
def test_session_ends_its_programs_at_the_end(pytester, option, ended):
    pytester.makepyfile("""
        import atexit, subprocess, psutil

        def test_starts():
            subprocess.run("sleep 100 & echo $! > ours; env -i sleep 101 & echo $! > exempt", shell=True)
            atexit.register(subprocess.Popen("cat; touch closed", shell=True, stdin=subprocess.PIPE).communicate)
            start = ["flux", "start", "flux getattr broker.pid > broker; echo up; exec sleep 100"]
            subprocess.Popen(start, stdout=subprocess.PIPE).stdout.readline()

        def test_with_another_instance(flux_instance):
            flux_instance.run("true", check=True)

        def test_still_running():
            assert psutil.Process(int(open("ours").read())).status() != psutil.STATUS_ZOMBIE
    """)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-environ=session", option)
    names = {int(Path(name).read_text()): name for name in ("broker", "ours", "exempt")}
    running = wait_for_end([each for each in psutil.process_iter() if each.pid in names], 0)
    for process in running:
        process.terminate()
    result.assert_outcomes(passed=3)
    assert {names[process.pid] for process in running} == set(names.values()) - ended
    assert result.stderr.str().count("was ended at the teardown of the session") == len(ended)
    assert Path("closed").exists()


@pytest.mark.slow
def test_a_program_of_the_session_gets_all_its_input(pytester):
    pytester.makepyfile("""
        import subprocess

        log = subprocess.Popen("sort >log", shell=True, stdin=subprocess.PIPE, text=True)

        def test_writes():
            print("last words", file=log.stdin)
    """)
    pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-environ=session").assert_outcomes(passed=1)
    assert Path("log").read_text() == "last words\n"


@pytest.mark.slow
@pytest.mark.system_flux
def test_kill_removes_only_the_directories_of_batch_jobs(system_flux, tmp_path):
    with tempfile.TemporaryDirectory() as tmpdir, pytest_flux.start(2, broker=str(system_flux)) as instance:
        os.mkdir(f"{tmpdir}/flux-others", 0o700)
        batch = f"TMPDIR={tmpdir} flux batch -N2 --wrap 'touch up; sleep 100'"
        instance.run(batch, cwd=tmp_path, check=True)
        wait_until((tmp_path / "up").exists)
        assert len(os.listdir(tmpdir)) >= 3
        instance.kill()
        assert os.listdir(tmpdir) == ["flux-others"]
