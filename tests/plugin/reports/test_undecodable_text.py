"""A file name that is not UTF-8 appears escaped in reports and in the messages of exceptions."""

from __future__ import annotations

import pytest

from pytest_flux import FluxError, JobFailed, JobTimeout, ProgramFailed

NAME = "caf\udce9.dat"
SOURCE = f"""
NAME = {NAME!r}
# Flux rejects such a name in a jobspec, so the job makes it up.
SCRIPT = r"name=$(printf 'caf\\351.dat'); touch $name; echo $name >&2; exit 1"

def test_run(flux_instance):
    assert flux_instance.run(["false", NAME]).returncode == 0

def test_rejected(flux_instance):
    flux_instance.submit(["false", NAME])

def test_check(flux_instance):
    flux_instance.submit(["sh", "-c", SCRIPT]).check()

def test_filter(flux_instance):
    flux_instance.submit(["sh", "-c", SCRIPT]).wait()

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
    result.assert_outcomes(failed=5, passed=1)
    assert result.ret == pytest.ExitCode.TESTS_FAILED
    result.stdout.fnmatch_lines([r"*`false 'caf\udce9.dat'` was rejected: *", "E * caf\ufffd.dat"])
    assert "test_filter" in (pytester.path / "report.html").read_text("utf-8")


@pytest.mark.flux(broker="embedded")
def test_messages(flux_instance):
    with pytest.raises(FluxError, match="not valid UTF-8"):
        flux_instance.submit(["false", NAME])
    with pytest.raises(ProgramFailed, match=r"caf\\udc"):
        flux_instance.run(f"false {NAME}", check=True)
    # A job's description may quote the names of its files.
    for error in JobFailed(flux_instance.submit(["false"]).result(), NAME), JobTimeout(NAME):
        assert str(error) == r"caf\udce9.dat"
