"""Replaces ``pytest_flux.bindings``. Conftests call these functions while they load, so none of them skips."""

from __future__ import annotations

from pytest_flux.system.unsupported.placeholders import Unknown


class NewerFluxPythonWarning(UserWarning):
    """Never issued here, but warning filters may name it."""


def directory() -> str:
    """An entry for PYTHONPATH that provides no modules."""
    return __file__


def check() -> Unknown:
    """A placeholder for the version of `flux-python`."""
    return Unknown()


def enable() -> None:
    """Do nothing. ``import flux`` still fails, and the plugin turns that failure into a skip."""
