"""Less common ways to turn the isolation on, and to reach the user's jobs."""

import pytest

from pytest_flux.environment.login_node import SYSTEM_URI

pytestmark = pytest.mark.slow


@pytest.fixture
def place():
    return "allocation"


def test_a_conftest_can_turn_the_isolation_on(cluster, pytester):
    pytester.makeconftest("""
        from probes import probe

        def pytest_configure(config):
            probe("before")
            config.option.flux_isolate = True
    """)
    cluster.add_jobs("before", "test")
    pytester.makepyfile(test_it="import probes\ndef test_it(): probes.probe('test')")
    cluster.python("-m", "pytest").assert_outcomes(passed=1)
    assert cluster.reached() == set()


def test_a_conftest_cannot_turn_it_off(cluster, pytester):
    pytester.makeconftest("def pytest_configure(config): config.option.flux_isolate = False")
    cluster.pytest("").stderr.fnmatch_lines(["*too late*-o flux_isolate=false*"])


def test_the_system_instance_of_a_simulated_login_node_is_hidden(cluster, pytester):
    login = ["env", "-u", "FLUX_URI", f"{SYSTEM_URI}={cluster.instance.uri}"]
    pytester.makepyfile(test_it="from probes import probe\ndef test_it(): probe('test')")
    cluster.add_jobs("outside", "test")
    cluster.python("-c", "from probes import probe; probe('outside')", prefix=login)
    cluster.python("-m", "pytest", "--flux-isolate", prefix=login).assert_outcomes(passed=1)
    assert cluster.reached() == {"outside"}


def test_brokers_see_a_slurm_job_only_if_the_test_has_set_it(pytester, run_pytest, monkeypatch):
    squeue = pytester.mkdir("bin") / "squeue"
    squeue.write_text("#!/bin/sh\necho 25:00\n")
    squeue.chmod(0o755)
    monkeypatch.setenv("PATH", str(squeue.parent), prepend=":")
    monkeypatch.setenv("SLURM_JOB_ID", "4711")
    pytester.makepyfile("""
        import os, pytest_flux

        def job_of_broker():
            with pytest_flux.start(broker="embedded") as flux:
                return flux.rpc("broker.getenv", {"names": ["SLURM_JOB_ID"]})["env"].get("SLURM_JOB_ID")

        def test_it(monkeypatch):
            assert (os.environ["SLURM_JOB_ID"], job_of_broker()) == ("4711", None)
            monkeypatch.setenv("SLURM_JOB_ID", "7")
            assert job_of_broker() == "7"
    """)
    run_pytest().assert_outcomes(passed=1)
