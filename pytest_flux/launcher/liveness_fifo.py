"""A file that shows to other processes of this host whether the process that created it is still running.

The file is a FIFO, and only that process holds the writing end. When the process ends, for whatever reason, all
readers get the end of file. Unlike pidfds, FIFOs exist on every system and in every sandbox. Unlike a process id, the
file can never refer to another process.
"""

from __future__ import annotations

import errno

from pytest_flux.system.unpatched import os


def announce(path: str) -> int:
    """Create the file. Return a descriptor, which stays open as long as this process runs. Raises OSError."""
    os.mkfifo(path, 0o600)
    # Open the reading end first: opening a FIFO for writing needs a reader.
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.open(path, os.O_WRONLY)
    finally:
        os.close(reader)


def watch(path: str) -> int:
    """Return a descriptor that becomes readable when the process behind the file has ended.

    Raises OSError: FileNotFoundError if there was no such process on this host, ProcessLookupError if it has already
    ended.
    """
    reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        os.read(reader, 1)
    except BlockingIOError:
        return reader
    os.close(reader)
    raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH), path)
