"""Support for the tests of earlier releases, which are never edited."""

import pytest
from _pytest.runner import runtestprotocol

FIRST = "test_a_wide_fixture_looks_up_its_instance"
_PREPARED = pytest.StashKey[bool]()


@pytest.fixture(autouse=True)
def _in_english(english):
    """These tests read the messages of shells."""


@pytest.fixture(autouse=True)
def _with_bindings(request):
    """flux-python has no wheel for some platforms."""
    if request.node.name == "test_the_validator_has_a_command":
        request.getfixturevalue("flux_python")


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    """TestOverride needs the module fixture that the test before it sets up, but pytest-xdist may separate them.

    So run a copy of that test, without a report, before entering the class.
    """
    if "test_0_2_0_neighbours.py::TestOverride::" in item.nodeid:
        if not item.stash.get(_PREPARED, False):
            first = pytest.Function.from_parent(item.getparent(pytest.Module), name=FIRST)
            runtestprotocol(first, log=False, nextitem=item)
        if nextitem is not None and nextitem.parent is item.parent:
            nextitem.stash[_PREPARED] = True
    yield
