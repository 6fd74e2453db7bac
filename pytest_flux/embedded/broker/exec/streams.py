"""Sockets as the standard streams of tasks, as flux-core's libsubprocess creates them.

On Linux, opening /dev/stderr reopens the file behind descriptor 2. That works for a pipe, and fails for a socket.
"""

from __future__ import annotations

import os

from pytest_flux.system.sockets import socketpair

_STREAM_PATHS = {
    *(f"/dev/std{name}" for name in ("in", "out", "err")),
    *(f"{directory}/{number}" for directory in ("/dev/fd", "/proc/self/fd") for number in range(3)),
}


def make_stream() -> tuple[int, int]:
    """Return two connected sockets, which replace the result of ``os.pipe``."""
    reading, writing = socketpair()
    return reading.detach(), writing.detach()


def is_stream(path: str) -> bool:
    """Whether an absolute path names a standard stream. flux-core's job shell cannot open its own either."""
    return os.path.normpath(path) in _STREAM_PATHS
