"""Replaces ``pytest_flux.launcher``."""
