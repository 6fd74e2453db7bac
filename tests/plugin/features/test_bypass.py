"""A stand-in wins over the real program, or the user hears about it."""

import os
import shutil

import pytest

import pytest_flux
from pytest_flux.plugin.features.causes import stand_ins

LMOD = "/usr/share/lmod/lmod/init/bash"


@pytest.fixture
def apps(tmp_path):
    """A directory with the real application."""
    (tmp_path / "solver").write_text("#!/bin/sh\necho real\n")
    (tmp_path / "solver").chmod(0o755)
    return tmp_path


def test_a_task_runs_the_stand_in_whatever_path_says(engine, apps):
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver", stdout="replaced\n")
        flux.program("solver", stdout="stand-in\n")
        for words in ("solver", "env A=1 solver", "sh -c solver", "--env=PATH=/nowhere solver"):
            done = flux.run(f"PATH={apps}:$PATH; flux run {words}")
            assert (done.stdout, done.stderr) == ("stand-in\n", ""), words
        assert flux.run("PATH=/mine:$PATH; flux run printenv PATH").stdout.startswith("/mine:")
        assert "not portable" not in flux.log
    assert "FLUX_SHELL_RC_PATH" not in os.environ


@pytest.mark.slow
def test_a_cleared_environment_and_a_large_job(apps):
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 2000}}) as flux:
        flux.program("solver", stdout="replaced\n")
        flux.program("solver", stdout="stand-in\n")
        cleared = f"flux run --env=-* --env=PATH={apps} solver"
        for command in (cleared, f"flux alloc -N1 {cleared}", f"PATH={apps}:$PATH; flux run -N2000 solver"):
            assert flux.run(command).stdout == "stand-in\n", command


@pytest.mark.skipif(not os.path.exists(LMOD), reason="needs Lmod")
def test_module_load(engine, apps):
    (apps / "app.lua").write_text(f'prepend_path("PATH", "{apps}")')
    (apps / "job.sh").write_text(
        f"#!/bin/bash\n. {LMOD}\nmodule use {apps}\nmodule load app\nsolver\nflux run solver\n"
    )
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver", stdout="stand-in\n")
        flux.run(f"HOME={apps} flux batch -n1 --output=out job.sh", cwd=apps, check=True)
        flux.wait_all()
    assert (apps / "out").read_text().split() == ["stand-in", "stand-in"]


@pytest.mark.slow
def test_a_certain_bypass_fails_and_the_summary_names_guesses(run, apps):
    (apps / "job.sh").write_text(f"#!/bin/sh\nPATH={apps}:$PATH\nsolver\n")
    source = f"""
        import pytest

        COMMANDS = dict(
            absolute="run {apps}/solver",
            batch="batch -n1 {apps}/job.sh",
            script="run sh {apps}/job.sh",
            inner="alloc -n1 env A=1 flux run sh {apps}/job.sh",
            called="run solver",
            other="run echo solver.in solver/out '# solver'",
            never_started="submit --dependency=afternotok:$(flux submit true) {apps}/solver",
        )

        @pytest.mark.parametrize("name", COMMANDS)
        def test(flux_instance, name):
            flux_instance.program("solver")
            flux_instance.run("flux " + COMMANDS[name])
            flux_instance.wait_all()
        """
    result = run(source)
    result.assert_outcomes(passed=6, failed=1)
    result.stdout.fnmatch_lines(["[[]stand-in-bypassed] is an error", "FAILED test_it.py::test[[]absolute]*"])
    named = [line.partition(": ")[0] for line in result.outlines if "]: solver was never called" in line]
    assert named == [f"test_it.py::test[{name}]" for name in ("absolute", "batch", "script", "inner")]


@pytest.mark.slow
def test_a_running_job_is_reported_only_if_it_can_reach_the_real_program(run, apps):
    source = f"""
        import pytest

        @pytest.mark.parametrize("command", ["solver", "{apps}/solver"], ids=["name", "path"])
        def test(flux_instance, command):
            flux_instance.program("solver")
            flux_instance.submit("sleep 1000; " + command).wait("RUN")
        """
    (line,) = [line for line in run(source).outlines if "solver was never called" in line]
    assert "test[path]" in line


@pytest.mark.slow
def test_a_direct_call_beside_a_task_is_reported(run, apps):
    source = f"""
        import pytest

        @pytest.mark.parametrize("last", ["solver --post", "flux run solver"])
        def test(flux_instance, last):
            flux_instance.program("solver")
            flux_instance.run(["flux", "batch", "-n1", "--wrap", "PATH={apps}:$PATH; flux run solver; " + last])
            flux_instance.wait_all()
        """
    (line,) = [line for line in run(source).outlines if "may have run the real solver" in line]
    assert "test[solver --post]" in line


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_login_shells(run, engine, monkeypatch):
    # As after a login, so that an installed Lmod leaves BASH_ENV alone.
    monkeypatch.setenv("MODULEPATH_ROOT", "/")
    source = """
        import pytest

        @pytest.mark.parametrize("profile", ["", "BASH_ENV="])
        def test(flux_instance, tmp_path, profile):
            (tmp_path / ".bash_profile").write_text(f"PATH=/nowhere {profile}")
            flux_instance.program("solver")
            assert flux_instance.submit(["bash", "-lc", "exec solver"], env={"HOME": str(tmp_path)}).wait()
        """
    result = run(source, f"--flux-broker={engine}")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["* job * printed *solver: not found*PATH was replaced, as by a login shell*"])
    result.stdout.no_fnmatch_line("*misses a stand-in*")


@pytest.mark.slow
def test_a_shell_that_cannot_start_is_not_mistaken_for_a_bypass(run, engine):
    source = """
        def test(flux_instance):
            flux_instance.program("solver")
            assert flux_instance.submit(["env", "solver"], output="absent/out").result().succeeded
        """
    result = run(source, f"--flux-broker={engine}")
    result.stdout.fnmatch_lines(["log of the job shell:", "*absent/out*: No such file or directory"])
    result.stdout.no_fnmatch_line("*misses a stand-in*")


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize(
    ("setting", "by_path", "is_reported"),
    [("sandbox_copy", True, False), ("sandbox", False, False), ("sandbox_copy", False, True)],
)
def test_a_real_program_counts_only_if_the_sandbox_shows_it(apps, setting, by_path, is_reported):
    with pytest_flux.start(broker="embedded", **{setting: apps}) as flux:
        flux.program(apps / "solver" if by_path else "solver")
        flux.submit(f"true || {apps}/solver").check()
        assert bool(list(stand_ins.find_bypassed(flux))) == is_reported


@pytest.mark.slow
@pytest.mark.parametrize("shell", ["sh", "bash"])
@pytest.mark.parametrize(
    ("command", "is_bypass"),
    [
        ("solver", False),
        ("sh -c '\nsolver\n'", False),
        ("-Sexec.test.run_duration=1s solver && solver", False),
        ("solver\n. ./setup; solver", True),
        ("solver || { . ./setup; solver; }", True),
    ],
)
def test_a_step_without_resources_is_no_bypass_and_hides_none(engine, apps, shell, command, is_bypass):
    (apps / "setup").write_text(f"PATH={apps}:$PATH\n")
    (apps / "job.sh").write_text(f"#!/bin/{shell}\nflux run -n1 -c1000 {command}\ntrue\n")
    with pytest_flux.start(broker=engine) as flux:
        flux.program("solver")
        flux.run("flux batch -n1 job.sh", cwd=apps, check=True)
        flux.wait_all()
        facts = [each.fact for each in stand_ins.find_bypassed(flux)]
    # Bash finds the stand-in even after the change of PATH.
    assert ["may have run the real program" in fact for fact in facts] == [True] * (is_bypass and shell == "sh")


@pytest.mark.slow
@pytest.mark.parametrize(("prefix", "is_bypass"), [("", False), ("timeout 60", True), ("env A=1", True)])
def test_only_another_program_misses_the_stand_in_after_activate(apps, prefix, is_bypass):
    (apps / "activate").write_text(f"PATH={apps}:$PATH\n")
    (apps / "job.sh").write_text(f"source {apps}/activate\n{prefix} solver\n")
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver", stdout="stand-in\n")
        is_real = flux.submit(["bash", "job.sh"], cwd=apps).output().stdout == b"real\n"
        assert (is_real, len(list(stand_ins.find_bypassed(flux)))) == (is_bypass, is_bypass)
