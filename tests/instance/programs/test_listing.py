"""A job that is submitted after ``program()`` gets the stand-in, however old its environment is."""

import errno
import os
import shutil
import subprocess
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.environment.stand_ins import shell_list
from pytest_flux.instance.programs import moment
from pytest_flux.protocol.errors import FluxError
from tests.parity.instances import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def _real_solver(tmp_path, monkeypatch):
    (tmp_path / "apps").mkdir()
    (tmp_path / "apps" / "solver").write_text("#!/bin/sh\nprintf real\n")
    (tmp_path / "apps" / "solver").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "apps"), prepend=":")
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine, cores=4) as instance:
        yield instance


def call(env, command):
    done = subprocess.run(command, shell=True, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_an_old_environment_gets_the_newest_stand_in(flux):
    old = flux.env
    assert not os.path.exists(old[shell_list.VARIABLE])
    flux.program("solver", stdout="replaced")
    flux.program("solver", stdout="fake")
    flux.program("mesher", stdout="mesh")
    for command in ("run solver", "run env solver", "run --env=-PATH solver", "alloc -n1 solver"):
        assert call(old, f"flux {command}") == "fake", command
    assert call(old, "flux run sh -c mesher") == "mesh"
    assert call(old, "solver") == "fake"
    assert "env:" not in flux.wait_all()[:1].summary(full=True)


def test_the_rundir_does_not_reveal_the_list_that_saved_jobs_name(flux):
    assert flux.env[shell_list.VARIABLE] != shell_list.path_in(flux.lifecycle.rundir)


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_a_late_stand_in_replaces_an_exported_function(flux, monkeypatch):
    monkeypatch.setenv("BASH_FUNC_module%%", "() { printf real; }")
    old = flux.env
    flux.program("module", stdout="fake")
    done = flux.run(["flux", "run", "bash", "--posix", "-c", "module"], env=old)
    assert done.stdout == "fake"


def test_an_earlier_job_keeps_the_real_program(flux):
    earlier = flux.submit(["solver"], urgency=0)
    flux.program("solver", stdout="fake")
    flux.run(["flux", "job", "urgency", str(earlier), "16"], check=True)
    assert earlier.output(text=True).stdout == "real"


def test_a_live_stand_in_is_not_displaced(flux):
    flux.program("solver", stdout="first")
    old = flux.env
    flux.program("solver", stdout="second")
    flux.program("mesher", stdout="mesh")
    assert call(old, "flux run sh -c 'solver; mesher'") == "firstmesh"


def test_a_function_that_resubmits_its_program_gets_the_stand_in(flux):
    old = flux.env

    def restart_once(launch):
        return {"stdout": "fake" if "--restart" in launch.argv else call(old, "flux run solver --restart")}

    solver = flux.program("solver", restart_once)
    assert call(old, "flux run solver") == "fake"
    assert [each.argv for each in solver.calls] == [["solver"], ["solver", "--restart"]]


def test_the_steps_of_a_running_allocation(flux):
    script = "echo >ready; read x <go; flux run solver; flux run --env=-PYTEST_FLUX_STAND_INS solver"
    os.mkfifo("ready")
    os.mkfifo("go")
    Path("job.sh").write_text(f"#!/bin/sh\n{script}\n")
    flux.run("flux batch -n1 --output=out --error=err job.sh", check=True)
    Path("ready").read_text()
    solver = flux.program("solver", stdout="fake\n")
    Path("go").write_text("\n")
    [batch] = flux.wait_all()
    assert Path("out").read_text() == "fake\nfake\n"
    assert [each.job for each in solver.calls] == list(batch.jobs)


def test_a_suspended_leader_is_not_asked(flux, monkeypatch):
    old = flux.env
    monkeypatch.setattr(moment, "instance_time", lambda _: pytest.fail("rank 0 was asked"))
    flux.brokers[0].stop()
    try:
        # The signal takes effect only when the broker is next scheduled.
        eventually(lambda: flux.is_suspended, "rank 0 is suspended")
        flux.program("solver", stdout="fake")
    finally:
        flux.brokers[0].cont()
    assert call(old, "flux run solver") == "fake"


def test_a_leader_that_is_suspended_too_late_to_notice(flux, monkeypatch):
    old = flux.env
    monkeypatch.setattr(type(flux.lifecycle), "may_respond", True)
    flux.brokers[0].stop()
    try:
        flux.program("solver", stdout="fake")
    finally:
        flux.brokers[0].cont()
    assert call(old, "flux run solver") == "fake"


def test_a_guest_of_a_cluster_lists_its_own_jobs(flux, monkeypatch):
    held, rpc = flux.submit(["solver"], urgency=0), type(flux.client).rpc

    def refuse(self, topic, *arguments, **keywords):
        if topic == "job-manager.list":
            raise FluxError(errno.EPERM, "Request requires owner credentials")
        return rpc(self, topic, *arguments, **keywords)

    with monkeypatch.context() as patch:
        patch.setattr(type(flux.client), "rpc", refuse)
        assert flux.program("solver")._created.earlier_jobs == {held.id}


def test_a_guest_on_a_large_site_with_paths():
    conf = {"fake-resources": {"nnodes": 2000}}
    with pytest_flux.start(broker="embedded", conf=conf, role="guest", clock="auto", pedantic=True) as site:
        site.program("./app", stdout="first")
        old = site.env
        for name in ("solver", "./app", "/site/app"):
            site.program(name, stdout=name)
        assert call(old, "flux run -N2000 solver") == "solver"
        assert call(old, "flux run /site/app") == "/site/app"
        assert call(old, "flux run ./app") == "first"


@pytest.mark.parametrize("settings", [{}, {"clock": "manual"}, {"role": "guest"}], ids=str)
def test_a_new_stand_in_does_not_hide_a_race(settings):
    def loses_race(flux, name):
        job = flux.submit([name])
        flux.program(name)
        try:
            flux.client.jobs.lookup(job.id, "R")
        except FluxError:
            return True
        finally:
            job.wait()
        return False

    with pytest_flux.start(broker="embedded", pedantic=True, **settings) as flux:
        # On a loaded machine, program() itself may take longer than the race lasts.
        assert any(loses_race(flux, f"solver{number}") for number in range(10))
