"""Tests as a user of release 1.0.0rc1 wrote them. They pass on that release, and must keep passing unedited."""

import shutil
from pathlib import Path

import pytest

pytestmark = pytest.mark.flux(broker="embedded")

KILLED = """
def test_killed(flux_instance):
    flux_instance.kill()
"""

WITH_FAULTS = """
from pytest_flux.faults import drain, kill

def test_faults(flux_instance):
    flux_instance.faults.add(kill(job=1))
    assert flux_instance.submit(["sleep", "600"]).wait().returncode == 137
    flux_instance.faults.add(drain(rank=0))
"""


@pytest.mark.parametrize(("findings", "exit_code"), [("default", 1), ("error:not-examined", 1)])
def test_unreadable_evidence_fails(pytester, findings, exit_code):
    pytester.makepyfile(KILLED)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", f"--flux-findings=error:job-failed,{findings}")
    assert result.ret == exit_code
    assert "not-examined" in result.stdout.str()


@pytest.mark.flux(cores=2)
def test_faults_leave_an_attached_instance_as_it_was(flux_instance, pytester):
    earlier = flux_instance.submit(["sleep", "600"])
    earlier.wait("RUN")
    pytester.makepyfile(WITH_FAULTS)
    pytester.runpytest_subprocess(f"--flux-uri={flux_instance.uri}").assert_outcomes(passed=1)
    assert earlier.state == "RUN"
    assert flux_instance.resources["drain"] == {}


def test_an_instance_restarts_after_a_shutdown(flux_instance):
    flux_instance.run("flux shutdown", check=True)
    flux_instance.start()
    assert flux_instance.submit(["echo", "again"]).output(text=True).stdout == "again\n"


@pytest.mark.flux(size=2)
def test_a_killed_broker_is_lost(flux_instance):
    broker = flux_instance.brokers[1]
    broker.kill()
    assert (broker.is_running, broker.pid) == (False, -1)
    flux_instance.wait_status("lost", rank=1)


def test_a_wrapper_may_be_a_path(flux_instance_factory):
    flux = flux_instance_factory(wrap=[Path(shutil.which("env")), "WRAPPED=yes"])
    assert flux.rpc("broker.getenv", {"names": ["WRAPPED"]})["env"] == {"WRAPPED": "yes"}
