"""The copy that embedded job shells keep of a job's stderr, as evidence for ``Job.check()``.

A script may move, empty or delete its output file, and a nested instance archives only the end of long output.

Copies lie with the spools of nested instances (``protocol/job_spool.py``), so they end with their test or fixture.
A copy that cannot be continued is renamed, which tells the reader and stops the job's other shells.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from contextlib import suppress

from pytest_flux.system.truncation import TruncationWatch
from pytest_flux.system.unpatched import open, os

MAX_SIZE = 8 << 20
_SAMPLE_SIZE = 128 << 10
_INCOMPLETE, _OFFSET, _INTACT = ".incomplete", ".offset", ".intact"


class StderrCopy:
    """The copy for one job. ``jobids`` lead to it from the test's instance: nested instances may use the same ids."""

    def __init__(self, directory: str, jobids: Iterable[int]) -> None:
        self._path = f"{directory}/stderr-{'-'.join(map(str, jobids))}"
        self._watch: TruncationWatch | None = None

    def create(self) -> None:
        """Start the copy, if a test has created the directory."""
        with suppress(OSError):
            open(self._path, "wb").close()

    def append(self, data: bytes) -> None:
        """Add to the copy. An error never affects the job."""
        with suppress(OSError), open(os.open(self._path, os.O_WRONLY | os.O_APPEND), "ab", buffering=0) as file:
            if file.tell() < MAX_SIZE and file.write(data) == len(data):
                return
        with suppress(OSError):
            os.rename(self._path, self._path + _INCOMPLETE)

    def record_offset(self, path: str) -> None:
        """Record the size of the file to which the job is about to append, and enough to recognize its content."""
        with suppress(OSError, ValueError), open(self._path + _OFFSET, "wb") as file:
            # A FIFO or device has no size, and must not be opened.
            if (status := os.stat(path)).st_size:
                file.write(b"%d %d %d" % (status.st_size, status.st_mtime_ns, _checksum(path, status.st_size)))
                self._watch = TruncationWatch(path)

    def record_end(self) -> None:
        """Record whether the finished job has neither emptied nor replaced the file that it appended to."""
        watch, self._watch = self._watch, None
        if watch is not None and watch.is_intact():
            with suppress(OSError):
                open(self._path + _INTACT, "wb").close()

    def read_offset(self, path: str) -> int:
        """Return the size of the content that the file had before the job; 0 if that has been removed or replaced."""
        with suppress(OSError, ValueError), open(self._path + _OFFSET, "rb") as file:
            size, modified, checksum = map(int, file.read().split())
            status = os.stat(path)
            # A file that has changed without growing was touched, or rewritten with the errors of the last run.
            is_appended = status.st_size > size or (status.st_size, status.st_mtime_ns) == (size, modified)
            if (is_appended or os.path.exists(self._path + _INTACT)) and _checksum(path, size) == checksum:
                return size
        return 0

    def read(self) -> tuple[bytes, bool]:
        """Return the content, and whether it is complete."""
        for suffix in ("", _INCOMPLETE):
            with suppress(OSError), open(self._path + suffix, "rb") as file:
                return file.read(), not suffix
        return b"", False


def outermost_job(name: str) -> int | None:
    """The first job id in the name of a file; None if the file does not belong to a copy."""
    kind, _, jobids = name.partition(".")[0].partition("-")
    first = jobids.partition("-")[0]
    return int(first) if kind == "stderr" and first.isdecimal() else None


def _checksum(path: str, size: int) -> int:
    """A checksum of both ends of a file's first ``size`` bytes. Reading all of a long log would stall the broker."""
    length = min(size, _SAMPLE_SIZE)
    with open(path, "rb") as file:
        start = file.read(length)
        file.seek(size - length)
        return zlib.crc32(start + file.read(length))
