"""A job that cannot enter its directory gets a private, empty one, instead of the machine's /tmp."""

import os
from pathlib import Path

import pytest

import pytest_flux

pytestmark = [pytest.mark.slow, pytest.mark.flux(findings="ignore:ran-in-tmp")]


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine, size=2) as instance:
        yield instance


@pytest.fixture
def precious():
    path = Path("/tmp", f"precious-{os.urandom(8).hex()}")
    path.write_text("precious")
    yield path
    path.unlink(missing_ok=True)


@pytest.mark.parametrize("cwd", ["/no/such/directory", "relative", "/dev/null"])
def test_directory_is_private_and_temporary(flux, precious, cwd):
    script = f"rm -f {precious.name}; ls -A; touch made && pwd -P"
    jobspec = flux.run(["flux", "run", "--dry-run", "-N2", f"--setattr=cwd={cwd}", "sh", "-c", script]).stdout
    job = flux.job(flux.client.jobs.submit(jobspec))
    job.wait()
    places = job.output(text=True).stdout.split()
    assert precious.exists()
    assert len(set(places)) == 2
    assert not any(map(os.path.exists, places))


def test_output_file_does_not_replace_one_in_tmp(flux, precious):
    flux.submit(["echo", "output"], cwd="/no/such/directory", output=precious.name).wait()
    assert precious.read_text() == "precious"


def test_steps_of_a_batch_job(flux, precious):
    options = "-n1 --cwd=/no/such/directory --flags=waitable"
    flux.run(f"flux job wait $(flux batch {options} --wrap flux run rm -f {precious.name})", check=True)
    assert precious.exists()


def test_tmp_on_purpose(flux, tmp_path):
    (tmp_path / "link").symlink_to("/tmp")
    for cwd in ("/tmp", tmp_path / "link"):
        assert flux.submit("pwd -P", cwd=cwd).output(text=True).stdout == os.path.realpath("/tmp") + "\n"


def test_flux_exec(precious):
    with pytest_flux.start(broker="embedded") as flux:
        done = flux.run(["flux", "exec", "--dir=/no/such/directory", "sh", "-c", f"rm -f {precious.name}; ls -A"])
    assert (done.returncode, done.stdout) == (0, "")
    assert precious.exists()


def test_job_with_a_cleared_environment(flux, precious):
    flux.submit(["/bin/rm", "-f", precious.name], cwd="/no/such/directory", environment={}).wait()
    assert precious.exists()


@pytest.mark.system_flux
def test_installed_scripts_of_the_job_shell_still_run(system_flux):
    with pytest_flux.start(broker=system_flux) as flux:
        log = flux.run("flux run -o verbose=2 true", check=True).stderr
    assert "/etc/flux/shell/lua.d/" in log


def test_test_fails(pytester, run_pytest, engine):
    pytester.makepyfile(
        """
        import pytest

        def test_wrong(flux_instance):
            flux_instance.run("flux run --cwd=/never-created true", check=True)

        @pytest.mark.flux(findings="ignore:ran-in-tmp")
        def test_on_purpose(flux_instance):
            flux_instance.submit(["true"], cwd="/never-created").check()
        """
    )
    result = run_pytest(f"--flux-broker={engine}")
    result.assert_outcomes(failed=1, passed=1)
    result.stdout.fnmatch_lines(["*could not enter /never-created*"])
