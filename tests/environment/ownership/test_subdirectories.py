"""An instance in a subdirectory of a run directory ends with it only if it is nested."""

import os
import shutil
import subprocess

import pytest

import pytest_flux
from pytest_flux.environment import scratch
from pytest_flux.environment.ownership.process import end_all, identify
from pytest_flux.environment.ownership.rule import Owner
from pytest_flux.launcher.descendants import kill_marked

PROGRAM = "sh -c 'echo $$; exec sleep 100'"


@pytest.fixture
def orphan():
    """Run a command in the background, and return the process whose id it prints."""

    def start(command):
        environ = {"PATH": os.environ["PATH"]}
        shells.append(shell := subprocess.Popen(f"{command} &", shell=True, stdout=subprocess.PIPE, env=environ))
        processes.append(identify(int(shell.stdout.readline())))
        shell.wait()
        return processes[-1]

    shells, processes = [], []
    yield start
    end_all(lambda: [process for process in processes if process.is_running()])
    for shell in shells:
        shell.communicate()


def below(shell, variable):
    """A command that runs PROGRAM with a variable, as the child of a shell."""
    return f"""{shell} -c '{variable} "$@"; true' - {PROGRAM}"""


@pytest.mark.parametrize(
    ("name", "has_scratch", "inner", "linked_to", "survives"),
    [
        pytest.param("a", True, "b", None, True, id="named"),
        pytest.param("flux-outer1", False, "flux-b", None, True, id="named, in a temporary rundir"),
        pytest.param("flux-run", True, "flux-inner1", None, True, id="TMPDIR"),
        pytest.param("a", False, "flux-inner1", None, True, id="TMPDIR, after the cleanup"),
        pytest.param("a", True, "flux-inner1", "other", True, id="nested in another instance"),
        pytest.param("a", True, "flux-inner1", "a", False, id="nested and recorded"),
        pytest.param("a", True, "jobtmp-0-f1/b", None, False, id="nested in a job"),
        pytest.param("flux-outer1", False, "flux-inner1", None, False, id="nested in a temporary rundir"),
    ],
)
def test_only_nested_instances_are_killed(orphan, tmp_path, name, has_scratch, inner, linked_to, survives):
    rundir = tmp_path / name
    (rundir / inner).mkdir(parents=True)
    if has_scratch:
        (rundir / scratch.NAME).mkdir()
    if linked_to:
        (rundir / inner / scratch.MARK).symlink_to(tmp_path / linked_to)
    program = orphan(f"FLUX_START_URI=local://{rundir}/{inner}/start {PROGRAM}")
    job = orphan(f"FLUX_JOB_TMPDIR={rundir}/{inner}/jobtmp-0-f1 {PROGRAM}")
    kill_marked(str(rundir))
    assert (program.is_running(), job.is_running()) == (survives, survives)


def test_a_nested_instance_in_a_named_directory_is_known_by_its_launcher(orphan, tmp_path):
    mark = f"FLUX_START_URI=local://{tmp_path}"
    broker = orphan(f"{mark}/start " + below("sh", f"{mark}/b/start"))
    kill_marked(str(tmp_path))
    assert not broker.is_running()


@pytest.mark.skipif(not os.path.exists("/proc/self/comm"), reason="needs process names")
def test_a_job_of_the_other_instance_survives_with_a_copy_of_our_environment(orphan, tmp_path):
    (broker := tmp_path / "flux-broker").symlink_to(shutil.which("bash") or pytest.skip("needs bash"))
    mark = f"FLUX_START_URI=local://{tmp_path}"
    job = orphan(f"{mark}/b/start " + below(broker, f"{mark}/start"))
    kill_marked(str(tmp_path))
    assert job.is_running()


def test_a_teardown_spares_a_job_of_the_other_instance(orphan, tmp_path):
    job = orphan(f"MARK={tmp_path} FLUX_JOB_TMPDIR={tmp_path}/b/jobtmp-0-f1 {PROGRAM}")
    end_all(Owner([f"MARK={tmp_path}\0"], [str(tmp_path)]).find)
    assert job.is_running()


@pytest.mark.slow
def test_kill_spares_the_programs_of_the_other_instance(engine, short_path):
    with (
        pytest_flux.start(broker=engine, rundir=short_path) as first,
        pytest_flux.start(broker=engine, rundir=short_path / "b") as second,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, env=second.env) as program,
    ):
        first.kill()
    assert program.returncode == 0
