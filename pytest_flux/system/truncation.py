"""Find out whether a file has been emptied, even if it has the same content again.

A file's status cannot tell that from ``touch``, and inotify has a small limit per user. But when a file is truncated,
Linux discards even the private copies of its pages. So we change one byte in such a copy, which leaves the file
alone, and check later whether the change is still there.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from typing import TYPE_CHECKING

from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    import mmap


class TruncationWatch:
    """Watches a regular file that is not empty, until this object is dropped.

    On other systems than Linux, or if the file cannot be mapped, it never counts as intact.
    """

    def __init__(self, path: str) -> None:
        # Every broker imports this module, but few need it.
        import mmap

        self._path = path
        self._page: mmap.mmap | None = None
        if sys.platform != "linux":
            return
        with suppress(OSError, ValueError, IndexError), open(path, "rb") as file:
            self._status = os.fstat(file.fileno())
            self._mark = bytes([file.read(1)[0] ^ 0xFF])
            page = mmap.mmap(file.fileno(), 1, access=mmap.ACCESS_COPY)
            _copy_byte(self._mark, page)
            self._page = page

    def is_intact(self) -> bool:
        """Whether the file has certainly been neither emptied nor replaced."""
        if self._page is None:
            return False
        found = bytearray(1)
        try:
            _copy_byte(self._page, found)
            return found == self._mark and os.path.samestat(self._status, os.stat(self._path))
        except OSError:
            return False


def _copy_byte(source: bytes | mmap.mmap, target: bytearray | mmap.mmap) -> None:
    """Copy through the kernel. If the file is empty by now, that raises OSError, where we would get SIGBUS."""
    reader, writer = os.pipe()
    try:
        os.write(writer, source)
        os.readv(reader, [target])
    finally:
        os.close(reader)
        os.close(writer)
