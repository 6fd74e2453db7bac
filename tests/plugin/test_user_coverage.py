"""The manual's coverage setting measures the user's tool and jobs, but not our commands and brokers."""

import pytest

from pytest_flux.environment.user_coverage import VARIABLES

coverage = pytest.importorskip("coverage")
pytest.importorskip("pytest_cov")


@pytest.mark.slow
@pytest.mark.parametrize("covers_self", [False, True])
def test_what_is_measured(pytester, monkeypatch, covers_self):
    for name in (*VARIABLES, "COVERAGE_FILE", "PYTEST_FLUX_COVER_SELF"):
        monkeypatch.delenv(name, raising=False)
    if covers_self:
        monkeypatch.setenv("PYTEST_FLUX_COVER_SELF", "1")
    pytester.makepyprojecttoml("""
        [tool.coverage.run]
        patch = ["subprocess", "_exit"]
        include = ["*/sample_*.py", "*/commands/flux.py", "*/broker/broker.py"]
    """)
    jobs = dict.fromkeys(("sample_job", "sample_inner", "sample_exec", "sample_started"), "print(1)")
    pytester.makepyfile(
        **jobs,
        sample_tool="""
            import subprocess, sys
            for command in (
                "flux run {0} sample_job.py",
                "flux alloc -n1 flux run {0} sample_inner.py",
                "flux exec {0} sample_exec.py",
                "{0} -m pytest_flux.launcher.flux_start --broker=embedded -s1 {0} sample_started.py",
            ):
                subprocess.run([word.format(sys.executable) for word in command.split()], check=True)
        """,
        test_it="""
            import sys
            def test(flux_instance):
                flux_instance.run([sys.executable, "sample_tool.py"], check=True)
        """,
    )
    pytester.runpytest_subprocess("-p", "pytest_cov", "--cov", "--flux-broker=embedded").assert_outcomes(passed=1)
    data = coverage.CoverageData()
    data.read()
    measured = {path.rpartition("/")[2].removesuffix(".py") for path in data.measured_files() if data.lines(path)}
    data.close()
    assert measured == {"sample_tool", *jobs, *(("flux", "broker") if covers_self else ())}
