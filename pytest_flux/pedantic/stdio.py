"""Sockets as the standard streams of tasks, as flux-core's libsubprocess creates them.

On Linux, opening /dev/stderr reopens the file behind descriptor 2. That works for a pipe, and fails for a socket.
"""

from __future__ import annotations

from pytest_flux import pedantic
from pytest_flux.system.sockets import socketpair
from pytest_flux.system.unpatched import os


def make_stream() -> tuple[int, int]:
    """Return two connected descriptors like ``os.pipe``, but sockets in pedantic mode."""
    if not pedantic.is_enabled():
        return os.pipe()
    reading, writing = socketpair()
    return reading.detach(), writing.detach()
