"""The shortcut by which `flux` commands find our modules."""

from importlib.machinery import PathFinder

import pytest

from pytest_flux import protocol
from pytest_flux.system.python_path import DirectFinder


def test_the_spec_is_that_of_python():
    name = "pytest_flux.protocol.idset"
    assert DirectFinder.find_spec(name, protocol.__path__) == PathFinder.find_spec(name, protocol.__path__)


@pytest.mark.parametrize("name", ["pytest_flux.protocol.lz4", "another.protocol.idset"])
def test_other_names_are_left_to_python(name):
    assert DirectFinder.find_spec(name, protocol.__path__) is None
