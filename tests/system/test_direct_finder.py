"""The shortcut by which `flux` commands and the fork server import our modules."""

import os
import py_compile
import sys
from importlib.machinery import PathFinder

import pytest

from pytest_flux import embedded, protocol
from pytest_flux.system.direct_import import DirectFinder


@pytest.fixture(autouse=True)
def default_cache(monkeypatch):
    monkeypatch.setattr(sys, "pycache_prefix", None)


@pytest.fixture
def source(tmp_path):
    path = tmp_path / "sample.py"
    path.write_text("value = 1")
    return path


def find(source):
    return DirectFinder.find_spec("pytest_flux.sample", [str(source.parent)])


def value_in(spec):
    code, names = spec.loader.get_code(spec.name), {}
    assert code.co_filename == spec.origin
    exec(code, names)
    return names["value"]


@pytest.mark.parametrize(("package", "child"), [(protocol, "idset"), (embedded, "commands")])
def test_the_spec_is_that_of_python(package, child):
    name = f"{package.__name__}.{child}"
    ours, theirs = (finder.find_spec(name, package.__path__) for finder in (DirectFinder, PathFinder))
    for field in ("name", "origin", "cached", "has_location", "submodule_search_locations"):
        assert getattr(ours, field) == getattr(theirs, field)
    assert ours.loader.get_source(name) == theirs.loader.get_source(name)


@pytest.mark.parametrize("name", ["pytest_flux.protocol.lz4", "another.protocol.idset"])
def test_other_names_are_left_to_python(name):
    assert DirectFinder.find_spec(name, protocol.__path__) is None


def test_another_cache_directory_is_left_to_python(source, monkeypatch):
    monkeypatch.setattr(sys, "pycache_prefix", str(source.parent))
    assert find(source) is None


def test_current_bytecode_is_read_directly(source, monkeypatch):
    py_compile.compile(source, dfile="moved.py", invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    spec = find(source)
    monkeypatch.setattr(spec.loader, "get_data", pytest.fail)
    assert value_in(spec) == 1


@pytest.mark.parametrize(("text", "later"), [("value = 22", 0), ("value = 2", 5)])
@pytest.mark.parametrize("was_loaded", [False, True])
def test_a_changed_source_is_compiled(source, text, later, was_loaded):
    py_compile.compile(source, invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    spec, changed = find(source), source.stat().st_mtime + later
    assert value_in(spec) == 1
    source.write_text(text)
    os.utime(source, (changed, changed))
    assert value_in(spec if was_loaded else find(source)) == int(text.split()[-1])


def test_without_bytecode(source):
    assert value_in(find(source)) == 1
