"""Environments that are older than a stand-in, in each kind of instance that a fixture provides."""

import os
import signal
import subprocess

import pytest

import pytest_flux
from tests.parity.instances import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _real_solver(tmp_path, monkeypatch):
    (tmp_path / "apps").mkdir()
    (tmp_path / "apps" / "solver").write_text("#!/bin/sh\nprintf real\n")
    (tmp_path / "apps" / "solver").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "apps"), prepend=":")


@pytest.mark.needs("bubblewrap")
def test_a_sandbox(run):
    source = """
        import pytest

        @pytest.mark.flux(broker="embedded", sandbox="/p/site")
        def test(flux_instance):
            old = flux_instance.env
            flux_instance.program("solver", stdout="fake")
            assert flux_instance.run("flux run solver; flux alloc -n1 solver", env=old).stdout == "fakefake"
        """
    run(source).assert_outcomes(passed=1)


def test_a_restart(run, engine):
    source = """
        import json
        import pytest

        @pytest.mark.parametrize("is_saved", [False, True])
        def test(flux_instance_factory, tmp_path, is_saved):
            settings = {"statedir": tmp_path} if is_saved else {"clock": "manual"} if EMBEDDED else {}
            flux = flux_instance_factory(**settings)
            jobspec = json.loads(flux.run("flux run --dry-run solver", check=True).stdout)
            earlier = flux.submit(jobspec, urgency=0)
            flux.program("solver", stdout="fake")
            flux.stop()
            flux.start()
            assert flux.submit(jobspec).output(text=True).stdout == "fake"
            if is_saved:
                flux.run(f"flux queue start --all; flux job urgency {earlier.id} 16", check=True)
                assert earlier.output(text=True).stdout == "real"
        """
    run(source.replace("EMBEDDED", str(engine == "embedded")), f"--flux-broker={engine}").assert_outcomes(passed=2)


OF_OTHER_TESTS = """
    import os
    import pytest

    saved = {}

    @pytest.fixture(scope="module")
    def of_fixture(flux_instance):
        with flux_instance.environ():
            yield dict(os.environ)

    def test_first(flux_instance, of_fixture):
        saved.update(os.environ)

    def test_second(flux_instance, of_fixture):
        old = dict(os.environ)
        of_user = {name: value for name, value in old.items() if not name.startswith("PYTEST_FLUX_ST")}
        flux_instance.program("solver", stdout="fake")
        outputs = [flux_instance.run("flux run solver", env=env).stdout for env in (old, of_fixture, saved, of_user)]
        assert outputs == ["fake", "fake", "real", "real"]
        saved.update(old)

    def test_nothing_is_left():
        assert not os.path.exists(saved["PYTEST_FLUX_STAND_INS"])
    """


def test_an_attached_instance(run, engine):
    options = ("--flux-attach", "--flux-scope=module", "--flux-findings=error:stand-in-missed")
    with pytest_flux.start(broker=engine) as flux, flux.environ():
        run(OF_OTHER_TESTS, f"--flux-broker={engine}", *options).assert_outcomes(passed=3)


def test_a_shared_instance(run, engine):
    pytest.importorskip("xdist")
    options = (
        "-n1",
        "--flux-shared",
        "--flux-scope=module",
        "--flux-findings=error:stand-in-missed",
    )
    run(OF_OTHER_TESTS, f"--flux-broker={engine}", *options).assert_outcomes(passed=3)


def test_other_workers(run, pytester, engine):
    pytest.importorskip("xdist")
    source = """
        from pathlib import Path

        def test_with(flux_instance):
            solver = flux_instance.program("solver")
            Path("made").write_text("")
            Path("done").read_text()
            assert solver.calls == []

        def test_without(flux_instance):
            old = flux_instance.env
            Path("made").read_text()
            output = flux_instance.run("flux run solver", env=old).stdout
            Path("done").write_text("")
            assert output == "real"
        """
    os.mkfifo(pytester.path / "made")
    os.mkfifo(pytester.path / "done")
    options = ("-n2", "--flux-shared", "--flux-findings=error:stand-in-missed")
    run(source, f"--flux-broker={engine}", *options).assert_outcomes(passed=2)


def test_only_a_job_that_misses_its_stand_in_is_reported(run, engine):
    source = """
        import pytest

        def held(flux, command, name):
            job = flux.submit(command, urgency=0)
            flux.program(name)
            flux.run(["flux", "job", "urgency", str(job), "16"], check=True)
            job.wait()
            return job

        def test_pending(flux_instance):
            held(flux_instance, ["solver"], "solver")

        @pytest.mark.parametrize("command", [["mesher"], "mesher"], ids=["task", "shell"])
        def test_not_found(flux_instance, command):
            held(flux_instance, command, "mesher").check()

        def test_correct(flux_instance):
            old = flux_instance.env
            flux_instance.run("flux run solver; flux alloc -n1 flux run solver", check=True)
            solver = flux_instance.program("solver", takes=[0, 1000])
            assert flux_instance.run("flux run solver", env=old).stdout == ""
            solver.calls.clear()
            job = flux_instance.submit(["solver"])
            job.wait("RUN")
            job.cancel()
            job.wait()
        """
    result = run(source, f"--flux-broker={engine}", "--flux-preset=recommended")
    result.assert_outcomes(passed=2, failed=2)
    result.stdout.fnmatch_lines(["*::test_pending: job * without calling the stand-in for solver, which is newer*"])
    result.stdout.no_fnmatch_line("*::test_correct*")
    result.stdout.no_fnmatch_line("*login shell*")


def test_the_list_of_an_attached_instance_is_private_and_ends_with_a_killed_pytest(pytester):
    pytester.makepyfile(
        """
        import os, signal
        from pathlib import Path

        def test(flux_instance):
            path = Path(flux_instance.env["PYTEST_FLUX_STAND_INS"])
            solver = flux_instance.program("solver")
            # Only the list is under test. The files of an attached instance's stand-in survive SIGKILL.
            solver._uninstall()
            assert path.exists()
            assert 0o700 in [each.stat().st_mode & 0o777 for each in path.parents[:2]]
            Path("list").write_text(str(path))
            os.kill(os.getpid(), signal.SIGKILL)
        """
    )
    with pytest_flux.start(broker="embedded") as flux, flux.environ():
        assert pytester.runpytest_subprocess("--flux-attach").ret == -signal.SIGKILL
    path = (pytester.path / "list").read_text()
    eventually(lambda: not os.path.exists(path), "the removal of the list")


@pytest.mark.parametrize("source", ["os.environ", "env"])
def test_a_direct_call_with_an_early_copy_of_the_environment(flux_instance_factory, engine, source):
    flux = flux_instance_factory(broker=engine)
    early = os.environ.copy() if source == "os.environ" else flux.env
    for text in ("first", "second"):
        flux.program("uname", stdout=text)
        assert subprocess.check_output(["uname"], env=early, text=True) == text
    flux.lifecycle.end_use()
    assert subprocess.check_output(["uname"], env=early, text=True) == "Linux\n"


def test_an_earlier_job_of_a_plain_command_keeps_the_real_program(flux_instance_factory, engine):
    flux = flux_instance_factory(broker=engine)
    flux.stop_queue()
    subprocess.run(["flux", "submit", "uname"], check=True)
    flux.program("uname", stdout="stand-in")
    flux.start_queue()
    assert flux.wait_all()[0].output(text=True).stdout == "Linux\n"
