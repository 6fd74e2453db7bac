"""Decode and encode the formats of Flux's RFCs, without any use of sockets, clocks or processes."""

from pytest_flux import _moved  # noqa: F401 - installs the aliases
