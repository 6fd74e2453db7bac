"""Virtual time recognizes the code of higher layers by name, because it must not import them."""

from __future__ import annotations

import importlib
from importlib.util import find_spec

import pytest

from pytest_flux.clock.following import event_loops, packages
from pytest_flux.clock.patching import debuggers, io_patches
from pytest_flux.instance.flux_instance import FluxInstance


def test_the_module_of_run():
    assert FluxInstance.run.__globals__["__name__"] == io_patches._INSTANCE


def test_the_modules_of_the_bindings():
    assert find_spec(packages.BINDINGS)
    assert find_spec(io_patches._REACTOR)


def find_functions():
    prompts = [(module, function) for function, modules in debuggers._PROMPTS.items() for module in modules]
    return [each for each in (*prompts, *event_loops._LOOPS) if each[0].startswith("pytest_flux")]


@pytest.mark.parametrize(("module", "function"), find_functions())
def test_the_functions_that_are_looked_for_in_stacks(module, function):
    found = importlib.import_module(module)
    classes = [each for each in vars(found).values() if isinstance(each, type) and each.__module__ == module]
    assert any(function in vars(owner) for owner in (found, *classes))
