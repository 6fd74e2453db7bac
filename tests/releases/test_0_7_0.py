"""Tests as a user of release 0.7.0 wrote them. They pass on that release, and must keep passing unedited."""

import os
import signal
import subprocess
import sysconfig

import pytest

import pytest_flux

pytestmark = pytest.mark.flux(broker="embedded")

FLUX_START = os.path.join(sysconfig.get_path("scripts"), "flux-start")
CARELESS = """
import subprocess
import pytest

@pytest.fixture
def tidy(flux_instance):
    yield flux_instance
    subprocess.run(["flux", "cancel", "--all"])

def test_job(tidy):
    tidy.submit(["true"]).check()
"""


@pytest.mark.parametrize(("isolate", "status"), [("true", "SCHED"), ("false", "CANCELED")])
def test_isolation(pytester, flux_instance, isolate, status):
    pytester.makeini(f"[pytest]\nflux_isolate = {isolate}\nflux_environ = no")
    pytester.makepyfile(CARELESS)
    job = flux_instance.submit(["true"], urgency=0)
    with flux_instance.environ():
        pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-findings=error").assert_outcomes(passed=1)
    if status == "CANCELED":
        job.wait()
    assert job.status == status
    flux_instance.cancel_all()


def test_a_hangup_writes_the_dump(tmp_path):
    dump = tmp_path / "dump.tar"
    command = "flux kvs put answer=42; echo ready; sleep 600"
    argv = [FLUX_START, "--broker=embedded", "-s2", f"-Scontent.dump={dump}", command]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout.readline() == "ready\n"
        process.send_signal(signal.SIGHUP)
    with pytest_flux.start(broker="embedded", recovery=dump) as flux:
        assert flux.run("flux kvs get answer", check=True).stdout == "42\n"


def test_a_killed_instance_leaves_the_rundir_as_it_was(flux_instance_factory, tmp_path):
    (tmp_path / "bin").mkdir()
    flux = flux_instance_factory(rundir=tmp_path)
    flux.submit(["true"]).check()
    flux.kill()
    assert [path.name for path in tmp_path.rglob("*")] == ["bin"]
    assert flux_instance_factory(rundir=tmp_path).run("flux jobs -an", check=True).stdout == ""


def test_a_relative_rundir(flux_instance_factory, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    flux = flux_instance_factory(rundir="run")
    assert flux.run("cd / && flux getattr size", check=True).stdout == "1\n"


@pytest.mark.flux(size=2, hosts="gpu[01-02]")
def test_draining_a_node_by_name(flux_instance):
    flux_instance.run("flux resource drain gpu01", check=True)
    assert flux_instance.run("flux run flux getattr rank", check=True).stdout == "1\n"
    flux_instance.run("flux resource undrain gpu01", check=True)


def test_kill_directly_after_the_submission(flux_instance):
    job = flux_instance.submit(["sleep", "600"])
    job.kill(signal.SIGKILL)
    assert job.wait().returncode == 137
