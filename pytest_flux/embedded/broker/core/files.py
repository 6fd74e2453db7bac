"""Open the files that are named in requests, in a way that cannot block the broker."""

from __future__ import annotations

import errno
import os
import stat

from pytest_flux.system.bounded_input import read_all


def open_regular(path: str) -> int:
    """Open a regular file for reading. Raises OSError; EINVAL for FIFOs, devices, and other files that may block."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError(errno.EINVAL, "not a regular file")
    return descriptor


def read_regular(path: str, limit: int) -> bytes:
    """The content of a regular file. Raises OSError; EFBIG if it is longer than ``limit`` bytes."""
    return read_bounded(open_regular(path), limit)


def read_bounded(source: str | int, limit: int) -> bytes:
    """As :func:`read_regular`, for any path or descriptor. This may block, so it is only for the broker's start."""
    with open(source, "rb") as file:
        return read_all(file, None, limit)
