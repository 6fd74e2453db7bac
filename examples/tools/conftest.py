from datetime import timedelta

import pytest


def pytest_addoption(parser):
    parser.addoption("--hours", type=float, default=2, help="how long each simulation takes (default: 2)")


@pytest.fixture
def takes(request):
    return timedelta(hours=request.config.getoption("hours"))
