"""Tests as a user of release 0.8.0 wrote them. They pass on that release, and must keep passing unedited."""

import os
import subprocess
import sysconfig

import pytest

pytestmark = pytest.mark.flux(broker="embedded")

START = [os.path.join(sysconfig.get_path("scripts"), "flux-start"), "--broker=embedded", "-s1"]
WITHOUT_PATH = """
def test_job(flux_instance):
    flux_instance.program("my-solver")
    flux_instance.run("flux run '--env=-*' my-solver", check=True)
"""


@pytest.mark.parametrize(("findings", "exit_code"), [("default", 0), ("error:job-without-path", 1)])
def test_a_job_without_path_fails_only_on_request(pytester, findings, exit_code):
    pytester.makepyfile(WITHOUT_PATH)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", f"--flux-findings={findings}")
    assert result.ret == exit_code
    assert "job-without-path" in result.stdout.str()


def test_a_refused_start_leaves_the_instance_running(flux_instance):
    done = subprocess.run([*START, f"--test-rundir={flux_instance.rundir}", "--test-rundir-cleanup", "true"])
    assert done.returncode == 1
    flux_instance.run("flux run true", check=True)


def test_profiling_does_not_disturb_the_output_of_jobs(tmp_path):
    argv = [*START, "--caliper-profile=thread-trace", "flux run echo hello 2>&1"]
    assert subprocess.check_output(argv, cwd=tmp_path, text=True) == "hello\n"


def test_jobs_get_the_settings_of_pmix_but_not_the_library_of_intel_mpi(pytester, monkeypatch):
    monkeypatch.setenv("PMIX_RANK", "0")
    monkeypatch.setenv("PMIX_MCA_gds", "hash")
    monkeypatch.setenv("I_MPI_PMI_LIBRARY", "/usr/lib/libpmi2.so")
    pytester.makepyfile(
        """
        def test_job(flux_instance):
            job = flux_instance.submit(["sh", "-c", "echo $PMIX_MCA_gds $I_MPI_PMI_LIBRARY"])
            assert job.output().stdout.split() == [b"hash"]
        """
    )
    pytester.runpytest_subprocess("--flux-broker=embedded").assert_outcomes(passed=1)
