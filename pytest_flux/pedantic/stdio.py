"""Sockets as the standard streams of tasks, as flux-core's libsubprocess creates them.

On Linux, opening /dev/stderr reopens the file behind descriptor 2. That works for a pipe, and fails for a socket.
"""

from __future__ import annotations

from pytest_flux import pedantic
from pytest_flux.system.sockets import socketpair
from pytest_flux.system.unpatched import os

STREAM_PATHS = {
    **{f"/dev/std{name}": number for number, name in enumerate(("in", "out", "err"))},
    **{f"{directory}/{number}": number for directory in ("/dev/fd", "/proc/self/fd") for number in range(3)},
}
"""The paths that reopen a standard stream, and its descriptor."""


def make_stream() -> tuple[int, int]:
    """Return two connected descriptors like ``os.pipe``, but sockets in pedantic mode."""
    if not pedantic.is_enabled():
        return os.pipe()
    reading, writing = socketpair()
    return reading.detach(), writing.detach()


def is_stream(path: str) -> bool:
    """Whether an absolute path names a standard stream of the process that opens it."""
    return os.path.normpath(path) in STREAM_PATHS


def shell_may_open(path: str) -> bool:
    """Whether a job shell may open a job's input or output file. The streams of flux-core's shell are sockets too."""
    return not is_stream(path) or pedantic.tolerate("files of a job can be standard streams", path=path)
