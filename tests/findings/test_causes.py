"""The causes in a report follow from what has happened, not from similar words or leftover values."""

import subprocess
import sys
from traceback import walk_tb

import pytest

import pytest_flux
from pytest_flux.findings.exceptions import describe
from pytest_flux.instance.job_overview import list_submitted
from pytest_flux.plugin.features.causes import errors, jobs, objects, stand_ins
from pytest_flux.plugin.features.causes.search import Scene, find_all


def test_a_program_that_never_started_has_no_exit_code(tmp_path):
    failed = subprocess.Popen(["false"])
    failed.wait()
    (tmp_path / "not-executable").touch()
    for program in ("no-such-program", tmp_path / "not-executable"):
        with pytest.raises((FileNotFoundError, PermissionError)) as caught:
            subprocess.run([program], check=True)
        frames = [frame for frame, _ in walk_tb(caught.tb)]
        assert [each.fact for each in objects.find(frames, caught.value, "")] == ["`false` has exited with code 1"]


@pytest.mark.parametrize(
    ("command", "is_about_flux"),
    [
        (["/bin/sh", "-c", "flux jobs"], True),
        (["/bin/sh", "-c", "exec flux jobs"], True),
        ([sys.executable, "-ISc", "import subprocess; subprocess.run(['flux'])"], True),
        (["/bin/sh", "-c", "heat-flux input.dat"], False),
        (["/bin/sh", "-c", "./flux input.dat"], False),
        (["/bin/sh", "-c", "echo heat flux: not found >&2; exit 1"], False),
        ([sys.executable, "-ISc", "open('flux')"], False),
    ],
)
def test_only_the_flux_command_needs_environ(command, is_about_flux, tmp_path):
    done = subprocess.run(command, env={"PATH": "/nowhere"}, cwd=tmp_path, capture_output=True, check=False)
    codes = [each.code for each in errors.of_program(command, done.returncode, done.stderr)]
    assert codes == ["program-failed", *["outside-environ"] * is_about_flux]


def has_hint_after(flux, command):
    done = flux.run(command)
    found = find_all(Scene({flux: "flux"}, 0.0, [sys._getframe()]))
    assert done.returncode == 0
    [fact] = [each.fact for each in found if each.code == "all-jobs-completed"]
    return "only with -a" in fact


def test_only_a_test_that_lists_active_jobs_is_told_about_the_others():
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["true"]).wait()
        assert has_hint_after(flux, ["flux", "jobs", "-n"])
        assert has_hint_after(flux, "flux jobs | grep -a JOBID")
        assert not has_hint_after(flux, "flux jobs -a")
        assert not has_hint_after(flux, "flux uptime")


@pytest.mark.slow
def test_a_failed_step_needs_no_details_of_the_last_job(tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        flux.run("flux batch -n1 --wrap 'flux run false; true'", cwd=tmp_path, check=True)
        flux.wait_all()
        found = find_all(Scene({flux: "flux"}, 0.0, []))
    [fact] = [each.fact for each in found if each.code == "all-jobs-completed"]
    assert "despite unsuccessful steps" in fact
    assert "it ran in" not in fact


@pytest.mark.slow
def test_a_wait_on_real_brokers_needs_the_embedded_broker_too(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit_mock("2h")
        job.wait_event("start")
        [remedy] = [each.remedy for each in find_all(Scene({flux: "flux"}, 0.0, [])) if each.code == "real-time-wait"]
        job.cancel()
    assert ("broker='embedded', clock='manual'" in remedy) == (str(engine) == "system")


def names_the_directory_of_the_test(flux):
    [fact] = [each.fact for each in find_all(Scene({flux: "flux"}, 0.0, [])) if each.code == "all-jobs-completed"]
    assert "it ran in" in fact
    return "the test runs in" in fact


@pytest.mark.slow
def test_a_job_that_fell_back_to_tmp_is_not_said_to_have_run_elsewhere(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        flux.run(["flux", "run", f"--cwd={tmp_path}/late", "true"], check=True)
        flux.wait_all()
        (tmp_path / "late").mkdir()
        [fact] = [each.fact for each in find_all(Scene({flux: "flux"}, 0.0, [])) if each.code == "all-jobs-completed"]
    assert fact.splitlines()[1:] == [f"it could not enter {tmp_path}/late"]


@pytest.mark.slow
def test_a_link_to_the_working_directory_is_not_another_directory(tmp_path, monkeypatch):
    (tmp_path / "link").symlink_to(tmp_path)
    with pytest_flux.start(broker="embedded") as flux:
        flux.run(["flux", "run", f"--cwd={tmp_path}/link", "true"], check=True)
        flux.wait_all()
        assert names_the_directory_of_the_test(flux)
        monkeypatch.chdir(tmp_path)
        assert not names_the_directory_of_the_test(flux)


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_the_working_directory_in_a_sandbox_is_not_another_directory(monkeypatch):
    with pytest_flux.start(broker="embedded", sandbox="/p/scratch") as flux, monkeypatch.context() as patch:
        flux.run("flux run true", cwd="/p/scratch", check=True)
        flux.wait_all()
        assert names_the_directory_of_the_test(flux)
        patch.chdir(flux.path("/p/scratch"))
        assert not names_the_directory_of_the_test(flux)


def test_a_stand_in_that_is_the_command_of_a_job_is_not_bypassed(tmp_path):
    with pytest_flux.start(broker="embedded", cores=3) as flux:
        solver = flux.program("solver")
        mesher = flux.program("./mesher")
        for command in (solver.path, f"{tmp_path}/mesher"):
            flux.submit([command], cwd=tmp_path).wait()
        # A job that is canceled at its start makes no call.
        solver.calls.clear()
        mesher.calls.clear()
        assert list(stand_ins.find_bypassed(flux)) == []
        flux.submit(["/opt/solver"]).wait()
        assert [each.code for each in stand_ins.find_bypassed(flux)] == ["stand-in-bypassed"]


@pytest.mark.parametrize(("name", "is_guess"), [("run.sh", False), ("solve/run.sh", True)])
def test_another_path_with_the_same_base_name_is_only_a_guess(tmp_path, name, is_guess):
    with pytest_flux.start(broker="embedded") as flux:
        flux.program(name)
        flux.submit(["prepare/run.sh"], cwd=tmp_path).wait()
        assert [each.is_guess for each in stand_ins.find_bypassed(flux)] == [is_guess]


def test_an_unused_stand_in_for_an_absolute_path_names_the_sandbox():
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("/opt/vendor/tool")
        flux.program("solver")
        assert ["sandbox=" in each.fact for each in stand_ins.find_unused(flux)] == [True, False]


@pytest.mark.slow
def test_no_job_is_lost_among_many(monkeypatch):
    monkeypatch.setattr(jobs, "_MOST_JOBS", 4)
    monkeypatch.setattr(jobs, "_MOST_OF_A_STATE", 1)
    with pytest_flux.start(broker="embedded") as flux:
        flux.program("solver")
        for command in ("true", "true", "true", "no-such-program; true", "false", ["/opt/solver"], "true", "true"):
            flux.submit(command).wait()
        in_report = {each.code for each in find_all(Scene({flux: "flux"}, 0.0))}
        assert {"job-failed", "stand-in-bypassed"} <= in_report
        for_filters = [each.job for each in find_all(Scene({flux: "flux"}, 0.0, has_passed=True))]
        assert flux.jobs[3].id in for_filters
    assert "all-jobs-completed" not in in_report


@pytest.mark.slow
def test_a_retry_after_many_jobs_is_recognized(monkeypatch, tmp_path):
    monkeypatch.setattr(jobs, "_MOST_JOBS", 2)
    flaky = f"cd {tmp_path}; test -e tried || ! touch tried"
    with pytest_flux.start(broker="embedded") as flux:
        for command in (flaky, "true", "true", flaky):
            flux.submit(command).wait()
        found = find_all(Scene({flux: "flux"}, 0.0, has_passed=True))
        assert [each.is_guess for each in found if each.code == "job-failed"] == [True]


@pytest.mark.parametrize("reset", ["\033[0m", "\033[m\033[K", "\033(B\033[m", "\033[m\017"])
def test_colored_output_is_quoted_as_text(reset):
    text = f"\033[1;31mno mesh [10m]\n{reset}"
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["sh", "-c", 'printf %s "$0"; printf %s "$0" >&2', text])
        job.wait()
        assert jobs.last_error_line(job) == "no mesh [10m]"
        assert list_submitted(flux, is_verbose=False)[0].endswith("stdout ends with `no mesh [10m]`")
    assert next(errors.of_program(["solver"], 1, text)).fact.endswith("code 1: no mesh [10m]")


def test_a_long_command_keeps_the_name_of_its_stand_in():
    with pytest_flux.start(broker="embedded") as flux:
        words = [flux.program("solver").path, "first", *(f"--parameter-{number}=100" for number in range(8))]
        flux.submit(words).wait()
        flux.submit(["env", *words]).wait()
        assert ["[...]/solver" in line for line in list_submitted(flux, is_verbose=False)] == [True, True]


def test_an_exception_that_python_cannot_format_is_named():
    class Odd(Exception):
        def __getattr__(self, name):
            raise KeyError(name)

    assert "Odd" in describe(Odd())


@pytest.mark.slow
def test_a_fixture_keeps_its_own_hook_for_threads(pytester, run_pytest):
    pytester.makepyfile("""
        import threading
        from unittest import mock
        import pytest

        @pytest.fixture
        def hook(flux_instance, monkeypatch):
            monkeypatch.setattr(threading, "excepthook", mock.Mock())

        def test_it(hook):
            threading.excepthook.assert_not_called()
    """)
    run_pytest("--flux-broker=embedded").assert_outcomes(passed=1)
