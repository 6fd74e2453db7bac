"""A running instance as a Python object. This package does not depend on pytest."""

from pytest_flux import _moved  # noqa: F401 - installs the aliases

PERSONALITIES = ("full", "job", "minimal", "kvs", "system")
"""The sets of services that an instance may have, as Flux's own tests (``test_under_flux``) choose them."""
