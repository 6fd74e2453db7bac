from datetime import timedelta

import pytest


def pytest_addoption(parser):
    parser.addoption("--hours", type=float, default=0.2, help="how long each simulation takes (default: 0.2)")


@pytest.fixture
def takes(request):
    return timedelta(hours=request.config.getoption("hours"))


@pytest.fixture
def site(flux_instance, tmp_path, monkeypatch):
    """The tool runs in an empty directory, and waits in virtual time."""
    monkeypatch.chdir(tmp_path)
    with flux_instance.clock.follow(processes=True):
        yield flux_instance
