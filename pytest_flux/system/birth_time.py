"""The time at which a file was created, which ``os.stat()`` does not report on Linux."""

from __future__ import annotations

import functools
import struct
from typing import Any

from pytest_flux.system.unpatched import os

_AT_FDCWD = -100
_AT_SYMLINK_NOFOLLOW = 0x100
_STATX_BTIME = 0x800

_STATX = struct.Struct("=I76xqI164x")
"""``stx_mask`` and ``stx_btime`` in a ``struct statx``, which is the same on all architectures."""


def birth_time(path: str | bytes, *, dir_fd: int | None = None, follow_symlinks: bool = False) -> int:
    """When a file was created, in nanoseconds since the epoch. Raises OSError as ``os.stat()`` does.

    If the system or the file system does not record that, the last modification counts.
    """
    if born := _ask_linux(os.fsencode(path), dir_fd, follow_symlinks):
        return born
    found = os.stat(path, dir_fd=dir_fd, follow_symlinks=follow_symlinks)
    if seconds := getattr(found, "st_birthtime", 0):
        return int(seconds * 1e9)
    # A program can set st_mtime to a future time, but not st_ctime.
    return min(found.st_mtime_ns, found.st_ctime_ns)


def _ask_linux(path: bytes, dir_fd: int | None, follow_symlinks: bool) -> int:
    """The birth time according to statx(2), or 0."""
    statx = _load_statx()
    if statx is None:
        return 0
    import ctypes

    flags = 0 if follow_symlinks else _AT_SYMLINK_NOFOLLOW
    result = ctypes.create_string_buffer(_STATX.size)
    if statx(_AT_FDCWD if dir_fd is None else dir_fd, path, flags, _STATX_BTIME, result) != 0:
        return 0
    mask, seconds, nanoseconds = _STATX.unpack(result.raw)
    if not mask & _STATX_BTIME:
        return 0
    return int(seconds * 1_000_000_000 + nanoseconds)


@functools.cache
def _load_statx() -> Any:  # noqa: ANN401
    """The function of the C library; None if Python has no ctypes, or the library is older than glibc 2.28."""
    try:
        import ctypes
    except ImportError:
        return None
    return getattr(ctypes.CDLL(None), "statx", None)
