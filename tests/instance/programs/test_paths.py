"""Stand-ins for paths."""

from pathlib import Path

import pytest

import pytest_flux


@pytest.fixture(params=[None, "manual"])
def site(request):
    conf = {"fake-resources": {"nnodes": 2000}}
    with pytest_flux.start(broker="embedded", conf=conf, clock=request.param) as flux:
        yield flux


def test_a_task_runs_the_stand_in_for_its_path(site, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", "/home/of/nobody")
    site.program("./app", stdout="replaced")
    here = site.program(Path("./app"), stdout="here")
    site.program("../bin/app", stdout="above")
    site.program("/no such site/app", stdout="site")
    site.program("~/app", stdout="home")
    for command, expected in [
        (["./app", "./app"], "here"),
        ([f"{tmp_path}//app"], "here"),
        (["../bin/app"], "above"),
        (["/home/of/nobody/app"], "home"),
        (["env", "A=./app", "./app"], "here"),
        ("A=1 exec '/no such site/app' 2>&1", "site"),
    ]:
        assert site.submit(command, cwd=tmp_path).output(text=True).stdout == expected, command
    assert here.calls[0].argv == here.calls[0].job.command == ["./app", "./app"]
    assert site.submit(["./app"], cwd=tmp_path, environment={}).output(text=True).stdout == "here"
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_names_and_paths_are_kept_apart(site, tmp_path):
    site.program("./app")
    site.program("other")
    for command in ("app", "bin/app", "./other"):
        assert site.submit([command], cwd=tmp_path).wait() == 127, command


@pytest.mark.slow
def test_a_large_step_leaves_an_existing_file_alone(site, tmp_path):
    (tmp_path / "app").write_text("#!/bin/sh\necho real\n")
    (tmp_path / "app").chmod(0o755)
    app = site.program("./app", stdout="stand-in\n")
    done = site.run("flux alloc -N2000 flux run -l -N2000 ./app; ./app", cwd=tmp_path)
    assert (done.stdout, done.stderr) == ("0: stand-in\nreal\n", "")
    assert [call.job.tasks for call in app.calls] == [2000]


def test_real_brokers_cannot_intercept_a_path(engine):
    with pytest_flux.start(broker=engine) as flux:
        if engine == "embedded":
            flux.program("./app", status=3)
            assert flux.submit(["./app"]).wait() == 3
        else:
            with pytest.raises(ValueError, match=r"set broker='embedded', or use program\('app'\)"):
                flux.program("./app")
