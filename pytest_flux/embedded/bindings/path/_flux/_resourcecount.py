"""Replaces the C module of the same name: see `pytest_flux.bindings`."""

from pytest_flux.embedded.bindings.ffi import ffi
from pytest_flux.embedded.bindings.resourcecount import lib

__all__ = ["ffi", "lib"]
