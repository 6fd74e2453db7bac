"""Where the files of this package are."""

from __future__ import annotations

from pytest_flux.system.unpatched import os

PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
"""The directory of ``pytest_flux``."""

LIBEXEC = f"{PACKAGE}/embedded/libexec"
"""The programs and scripts that brokers and jobs run, on real Flux too.

The end of this path identifies an embedded instance, even one of another installation, so the folder must not move.
"""

OWN_COMMANDS = f"{LIBEXEC}/remote"
"""A directory for PATH with a `flux` that belongs to no instance. It runs the Python in PYTEST_FLUX_PYTHON."""
