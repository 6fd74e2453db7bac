"""A file name that is not UTF-8 appears escaped in reports and in the messages of exceptions."""

from __future__ import annotations

import pytest

from pytest_flux import JobFailed, JobTimeout, ProgramFailed

NAME = "caf\udce9.dat"
SOURCE = f"""
NAME = {NAME!r}

def test_run(flux_instance):
    assert flux_instance.run(["false", NAME]).returncode == 0

def test_check(flux_instance):
    flux_instance.submit(["false", NAME]).check()

def test_filter(flux_instance):
    flux_instance.submit([NAME]).wait()

def test_other_error(worker_id):
    # Without workers, pytest prints the raw byte, which pytester cannot read.
    raise ValueError("" if worker_id == "master" else NAME)

def test_next():
    pass
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", ["-n0", "-n1"])
def test_reports(pytester, workers):
    pytest.importorskip("xdist")
    pytester.makepyfile(SOURCE)
    options = "--flux-findings=error:job-failed", "--flux-report=report.html", "--junitxml=junit.xml"
    result = pytester.runpytest_subprocess("--flux-broker=embedded", workers, *options)
    result.assert_outcomes(failed=4, passed=1)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines([r"command: 'caf\udc*.dat'"])
    assert "test_filter" in (pytester.path / "report.html").read_text("utf-8")


@pytest.mark.flux(broker="embedded")
def test_messages(flux_instance):
    with pytest.raises(JobFailed, match=r"caf\\udc"):
        flux_instance.submit(["false", NAME]).check()
    with pytest.raises(JobTimeout, match=r"caf\\udc"):
        flux_instance.submit(["false", NAME], urgency=0).wait(timeout=0)
    with pytest.raises(ProgramFailed, match=r"caf\\udc"):
        flux_instance.run(f"false {NAME}", check=True)
