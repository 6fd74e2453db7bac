"""Tests as a user of release 1.1.0 wrote them. They pass on that release, and must keep passing unedited."""

import os
import subprocess
import sys

import pytest

from pytest_flux.faults import lose

pytestmark = pytest.mark.flux(broker="embedded")

HIDES_AN_ERROR = """
import pytest

@pytest.mark.parametrize("expected", [0, 1])
def test_status(flux_instance, expected):
    assert flux_instance.run("flux getattr nothing 2>/dev/null", shell=True).returncode == expected
"""

RECOVERS = """
def test_recovery(flux_instance, tmp_path):
    (tmp_path / "dump.tar").touch()
    assert flux_instance(recovery=tmp_path / "dump.tar", allow_damaged=True).client.jobs.list() == []
"""


def test_a_copied_environment_gets_the_stand_in(flux_instance):
    with flux_instance.environ():
        copy = dict(os.environ)
        solver = flux_instance.program("solver")
        subprocess.run(["flux", "run", "solver"], env=copy, check=True)
    assert len(solver.calls) == 1


def test_a_hidden_error_is_reported_only_for_the_failed_test(pytester):
    pytester.makepyfile(HIDES_AN_ERROR)
    result = pytester.runpytest_subprocess("--flux-broker=embedded")
    result.assert_outcomes(passed=1, failed=1)
    assert result.stdout.str().count("[command-failed] `flux getattr nothing`") == 1


@pytest.mark.parametrize(("findings", "exit_code"), [("default", 0), ("error:state-damaged", 1)])
def test_damaged_state_fails_only_on_request(pytester, findings, exit_code):
    pytester.makepyfile(RECOVERS)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", f"--flux-findings={findings}")
    assert result.ret == exit_code
    assert "state-damaged" in result.stdout.str()


@pytest.mark.flux(size=2)
def test_a_lost_node_is_not_up_when_add_returns(flux_instance):
    flux_instance.faults.add(lose(rank=1))
    assert flux_instance.run("flux resource list -s up -no {ranks}").stdout == "0\n"


def test_the_leader_runs_alone_with_a_quorum_of_one():
    options = ["--broker=embedded", "-s2", "--test-start-mode=leader", "--setattr=broker.quorum=1"]
    command = [sys.executable, "-m", "pytest_flux", *options, "echo", "hi"]
    assert subprocess.check_output(command, text=True, timeout=120) == "hi\n"
