"""The operating system: optional features and their fallbacks, processes, directories and sockets."""

from pytest_flux import _moved  # noqa: F401 - installs the aliases
