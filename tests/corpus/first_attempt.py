"""A plugin that fails the first attempt of a test immediately, so that the verdict comes from a retry."""

import pytest

attempted = set()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    # A planned fault would be missed, which is an error at teardown. flaky does not forgive those.
    if pyfuncitem.nodeid not in attempted and not pyfuncitem.get_closest_marker("flux_faults"):
        attempted.add(pyfuncitem.nodeid)
        raise ConnectionError("the first attempt fails")


@pytest.fixture
def tmp_path(tmp_path_factory):
    """Under pytest-retry, pytest's own fixture raises KeyError at teardown, with or without pytest-flux."""
    return tmp_path_factory.mktemp("attempt")
