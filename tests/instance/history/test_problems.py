"""Job.check() and the record of rejected submissions."""

import pickle

import pytest

import pytest_flux


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 2000}}, clock="manual") as flux:
        yield flux


def run_script(flux, text, options="-N1", shell="sh"):
    flux.run(f"flux batch {options}", input=f"#!/usr/bin/env {shell}\n{text}\necho done\n", check=True)
    job = flux.wait_all()[-1]
    assert job.status == "COMPLETED"
    return job


def problems_of(job):
    with pytest.raises(pytest_flux.JobFailed) as caught:
        job.check()
    assert str(pickle.loads(pickle.dumps(caught.value))) == str(caught.value)
    return pytest.LineMatcher(str(caught.value).partition("\n\n")[0].splitlines())


@pytest.mark.slow
def test_check(engine, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker=engine) as flux:
        text = "flux run --wrong true; flux submit -q absent true; flux run ./app"
        job = run_script(flux, f"{text}; flux run sh -c 'echo oh$? >&2; exit 3'; flux submit sleep 1000", "-n1")
        job.wait().check()
        problems_of(job).fnmatch_lines(
            [
                "*unrecognized arguments: --wrong*",
                "*'absent'*",
                "step * (app) failed: *flux_instance.program('./app')",
                "step * (sh) failed with exit code 3",
                "step * (sleep) *a script must wait for the steps*",
            ]
        )
        with pytest.raises(pytest_flux.JobFailed, match="stderr:\noh0"):
            job.check()
        run_script(flux, "flux run true; echo 'warning: cache: not found' >&2", "-n1").check()
        problems_of(flux.submit(["false"])).fnmatch_lines(["job * (false) failed with exit code 1"])
        if engine == "system":
            with pytest.raises(RuntimeError, match="broker='embedded'"):
                _ = flux.rejections


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_lines_that_never_reach_flux(site, shell, monkeypatch):
    monkeypatch.setenv("LC_ALL", "C")
    site.program("./app")
    text = "modul load app; ./app; cd /absent; flux run ./app < input; flux run ./app > /absent/out; flux rnu ./app"
    problems_of(run_script(site, text, "-N1 --label-io --error=errors", shell)).fnmatch_lines(
        [
            "*flux_instance.program('modul')",
            "*program('./app') replaces only the command of a task*",
            "*cd: */absent*",
            "*input: No such file*",
            "*/absent/out: *",
            "*`rnu' is not a flux command*",
        ]
    )


def test_a_wrapper_and_a_large_step_get_a_remedy(site):
    site.program("./app")
    job = run_script(site, "flux run nice ./app; flux run -N2000 ./ap", "-N2000")
    problems_of(job).fnmatch_lines(["*nice cannot start the stand-in*program('nice')", "*program('./ap') (there is*"])
    with pytest.raises(pytest_flux.InstanceError, match="a limit of pytest-flux"):
        site.stop()


def test_hidden_rejections_belong_to_their_submitter(site):
    text = "flux --parent batch -N1 -q a --wrap next; flux alloc -N1 sh -c 'flux run --env=-* -q b deep; true'"
    job = run_script(site, text, "-N1 --output=/dev/null")
    submitters = [(each.command, each.jobid) for each in site.rejections]
    assert submitters == [("flux batch next", job.id), ("deep", job.jobs[0].id)]
    assert problems_of(job).lines == list(map(str, site.rejections))


def test_each_rejection_is_recorded_once(site):
    site.run("flux run --help; flux run --dry-run --wrong; flux jobs --wrong; flux run false")
    assert site.rejections == []
    site.run("flux run -q a true; flux submit -t soon true; flux batch", input="#!/bin/sh\n#flux: --nodez=1\n")
    with pytest.raises(pytest_flux.FluxError):
        site.submit({"version": 1})
    reasons = [each.reason for each in site.rejections]
    assert len(reasons) == 4
    pytest.LineMatcher(reasons).fnmatch_lines(["*'a'*", "invalid*duration", "*--nodez=1*line 2"])


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_rejections_with_submission_plugins(site, tmp_path, monkeypatch):
    (tmp_path / "plugin.py").touch()
    monkeypatch.setenv("FLUX_CLI_PLUGINPATH", str(tmp_path))
    site.run("flux run --wrong true; flux run -t soon true; flux run -q a true")
    reasons = [each.reason for each in site.rejections]
    assert len(reasons) == 3
    pytest.LineMatcher(reasons).fnmatch_lines(["*--wrong*", "invalid*duration", "*'a'*"])
