"""The name of an instance, which the launcher gives its brokers over PMI, and with which jobid-path begins."""

import subprocess

import pytest

import pytest_flux
from pytest_flux.launcher.spec import LaunchError, LaunchSpec, validate
from pytest_flux.protocol import changes
from tests.conftest import system_has
from tests.integration import FLUX_START
from tests.launcher.sessions import DEADLINE


def start(engine, *words):
    """Run flux-start, and return its process id, its standard output and its standard error."""
    command = [*FLUX_START, f"--broker={engine}", *words]
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        stdout, stderr = process.communicate(timeout=4 * DEADLINE)
    assert process.returncode == 0, stderr
    return process.pid, stdout, stderr


@pytest.mark.slow
def test_the_default_name_has_the_pid_of_the_launcher(engine):
    pid, _, trace = start(engine, "-s1", "--verbose=2", "true")
    assert f"cmd=my_kvsname rc=0 kvsname=test-{pid}\n" in trace


@pytest.mark.slow
@pytest.mark.since(changes.INSTANCE_NAME)
@pytest.mark.parametrize(("options", "prefix"), [(["-s2"], "test"), ([], "single")])
def test_the_path_begins_with_the_default_name(engine, options, prefix):
    pid, paths, _ = start(engine, *options, "flux exec flux getattr jobid-path")
    assert set(paths.split()) == {f"/{prefix}-{pid}"}


@pytest.mark.slow
@pytest.mark.since(changes.INSTANCE_NAME)
def test_jobs_extend_the_path(engine):
    inner = "flux getattr jobid && flux run printenv FLUX_JOB_ID FLUX_JOB_ID_PATH"
    outer, step, path = start(engine, "-s1", "--test-instance-name=a", "flux", "alloc", "-n1", inner)[1].split()
    assert path == f"/a/{outer}/{step}"


@pytest.mark.slow
def test_a_name_without_effect_is_reported(engine):
    _, path, warning = start(engine, "-s1", "--test-instance-name=a", "flux getattr jobid-path 2>&1 || true")
    has_effect = engine == "embedded" or system_has(changes.INSTANCE_NAME)
    assert (path == "/a\n", "has no effect" not in warning) == (has_effect, has_effect)


@pytest.mark.slow
def test_the_name_does_not_change_job_ids():
    """The second name looks like a job id."""
    command = ["-s1", "--clock=manual", "flux", "alloc", "-n1", "flux run printenv FLUX_JOB_ID"]
    ids = [start("embedded", f"--test-instance-name={name}", *command)[1] for name in ("a", "f2")]
    assert ids[0] == ids[1] != ""


@pytest.mark.slow
@pytest.mark.parametrize("options", [["-s1"], []])
def test_the_path_is_repeatable_on_a_virtual_clock(options):
    paths = [start("embedded", *options, "--clock=manual", "flux run printenv FLUX_JOB_ID_PATH")[1] for _ in range(2)]
    assert paths[0] == paths[1]
    assert paths[0].count("/") == 2


@pytest.mark.slow
def test_an_older_site_has_no_names():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.88.0"}}) as flux:
        assert flux.getattr("jobid-path") == "/"
        job, path = flux.run("flux run printenv FLUX_JOB_ID FLUX_JOB_ID_PATH", check=True).stdout.split()
        assert path == f"/{job}"
        assert flux.run("flux getattr constrained-resources").returncode == 1
        for option in ("--test-instance-name=a", "--test-tmpdir"):
            assert "but the site has 0.88.0" in flux.run(["flux", "start", "-s1", option, "true"]).stderr


@pytest.mark.parametrize("name", ["", "a/b", "a b", "a\tb", "a\nb", "a\rb", "x" * 64, "é" * 32])
def test_invalid_names(name):
    with pytest.raises(LaunchError, match=r"invalid --test-instance-name=.*without '/' or whitespace"):
        validate(LaunchSpec(size=1, instance_name=name))
