from pathlib import Path

import pytest

HERE = Path(__file__).parent
pytestmark = pytest.mark.flux(
    cluster="site.toml",
    role="guest",
    clock="manual",
    sandbox=("/p/scratch", "/g/home"),
)


@pytest.fixture
def site(flux_instance, monkeypatch):
    """Scripts start in an empty home directory, without the site's modules."""
    monkeypatch.chdir(flux_instance.path("/g/home"))
    monkeypatch.setenv("HOME", "/g/home")
    flux_instance.program("module")
    return flux_instance


def test_job(site):
    solver = site.program("./solver", takes="2h", writes={"result.dat": "42"})
    site.run(["flux", "batch", HERE / "job.sh"], check=True)
    [job] = site.wait_all()
    job.check()
    [call] = solver.calls
    assert call.argv == ["./solver", "input.dat"]
    assert (call.job.nodes, call.job.tasks, call.job.gpus) == (2, 8, 8)
    assert site.path("/g/home/result.dat").read_text() == "42"


def test_time_limit(site):
    site.program("./solver", takes="4h")
    site.run(["flux", "batch", HERE / "job.sh"], check=True)
    [job] = site.wait_all()
    assert job.status == "TIMEOUT"


def test_too_long_for_the_debug_queue(site):
    site.run(["flux", "batch", "--queue=pdebug", HERE / "job.sh"])
    [rejection] = site.rejections
    assert "exceeds policy limit of 1h" in rejection.reason
