"""Read a whole file or pipe, unless it is too long to keep in memory."""

from __future__ import annotations

import errno
import stat

from pytest_flux.system.unpatched import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

_PIECE = 1 << 20


def read_all(file: BinaryIO, name: str | None, limit: int) -> bytes:
    """The rest of a file. Raises OSError; EFBIG, with the ``name``, if it is longer than ``limit`` bytes."""
    too_long = OSError(errno.EFBIG, f"longer than the limit of {limit} bytes", name)
    if _known_size(file) > limit:
        raise too_long
    # One call of read(limit + 1) would allocate that much memory for the smallest input.
    pieces, size = [], 0
    while piece := file.read(_PIECE):
        size += len(piece)
        if size > limit:
            raise too_long
        pieces.append(piece)
        # A terminal reports the end of its input only once.
        if len(piece) < _PIECE:
            break
    return b"".join(pieces)


def _known_size(file: BinaryIO) -> int:
    """The number of bytes that are left in a regular file; 0 for pipes, devices and streams without a descriptor."""
    try:
        status = os.fstat(file.fileno())
    except OSError:
        return 0
    return status.st_size - file.tell() if stat.S_ISREG(status.st_mode) else 0
