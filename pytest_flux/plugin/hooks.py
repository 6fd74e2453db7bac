"""Hooks that a ``conftest.py`` or a plugin may implement. An implementation may leave out arguments."""

from pytest_flux.plugin.essentials import (
    pytest_flux_engine,
    pytest_flux_instance_failed,
    pytest_flux_instance_started,
    pytest_flux_instance_stopped,
    pytest_flux_settings,
)

__all__ = [
    "pytest_flux_engine",
    "pytest_flux_instance_failed",
    "pytest_flux_instance_started",
    "pytest_flux_instance_stopped",
    "pytest_flux_settings",
]
