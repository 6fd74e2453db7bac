"""Tests as a user of release 0.9.0 wrote them. They pass on that release, and must keep passing unedited."""

import pytest

import pytest_flux
from pytest_flux.faults import drain

pytestmark = pytest.mark.flux(broker="embedded")

WITHOUT_INSTANCE = """
import pytest

@pytest.mark.flux(size=2)
def test_job():
    pass
"""


def test_a_saved_job_runs_its_stand_in_after_a_restart(flux_instance_factory, tmp_path):
    flux = flux_instance_factory(statedir=tmp_path)
    solver = flux.program("my-solver", stderr="Error: no mesh\n")
    job = flux.submit(["my-solver"], urgency=0)
    flux.stop()
    flux.start()
    flux.run(f"flux job urgency {job} default", check=True)
    assert "Error" in job.output(text=True)
    assert [call.job for call in solver.calls] == [job]


@pytest.mark.flux(clock="manual")
def test_a_restart_keeps_planned_faults_and_loses_unsaved_jobs(flux_instance):
    job = flux_instance.submit_mock("2h")
    flux_instance.faults.add(drain(rank=0, at="1h"))
    flux_instance.stop()
    flux_instance.start()
    flux_instance.clock.advance("90m")
    assert list(flux_instance.resources["drain"]) == ["0"]
    with pytest.raises(pytest_flux.FluxError):
        job.cancel()


@pytest.mark.parametrize("size", [1, pytest.param(2, marks=pytest.mark.flux(size=2))])
@pytest.mark.flux(size=1)
def test_the_nearest_marker_wins(flux_instance, size):
    assert flux_instance.size == size


def test_a_relative_cwd_starts_at_the_current_directory(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    flux_instance.submit(["touch", "result"], cwd=".").check()
    assert (tmp_path / "result").exists()


@pytest.mark.parametrize(("findings", "exit_code"), [("default", 1), ("error:marker-without-instance", 1)])
def test_a_marker_without_an_instance_fails(pytester, findings, exit_code):
    pytester.makepyfile(WITHOUT_INSTANCE)
    result = pytester.runpytest_subprocess(f"--flux-findings={findings}")
    assert result.ret == exit_code
    assert "marker-without-instance" in result.stdout.str()
