"""A running instance as a Python object. This package does not depend on pytest."""

from pytest_flux import _moved  # noqa: F401 - installs the aliases
