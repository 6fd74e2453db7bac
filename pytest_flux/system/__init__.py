"""The operating system: optional features and their fallbacks, processes, directories, sockets and text files."""

from pytest_flux import _moved  # noqa: F401 - installs the aliases
