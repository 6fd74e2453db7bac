"""Support for the tests of earlier releases, which are never edited."""

import pytest

FIRST = "test_a_wide_fixture_looks_up_its_instance"
started = set()


@pytest.fixture(autouse=True)
def _in_english(english):
    """These tests read the messages of shells."""


@pytest.fixture(autouse=True)
def _with_bindings(request):
    """flux-python has no wheel for some platforms."""
    if request.node.name == "test_the_validator_has_a_command":
        request.getfixturevalue("flux_python")


def pytest_runtest_setup(item):
    """TestOverride needs the module fixture that the test before it sets up, but pytest-xdist may separate them."""
    started.add(item.name)
    if "test_0_2_0_neighbours.py::TestOverride::" in item.nodeid and FIRST not in started:
        pytest.skip(f"{FIRST} must run first, in the same process")
