"""The copy that embedded job shells keep of a job's stderr, as evidence for ``Job.check()``.

A script may move, empty or delete its output file, and a nested instance archives only the end of long output.

Copies lie with the spools of nested instances (``protocol/job_spool.py``), so they exist only during a test.
A copy that cannot be continued is renamed, which tells the reader and stops the job's other shells.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from pytest_flux.system.unpatched import open, os

MAX_SIZE = 8 << 20
_INCOMPLETE, _OFFSET = ".incomplete", ".offset"


class StderrCopy:
    """The copy for one job. ``jobids`` lead to it from the test's instance: nested instances may use the same ids."""

    def __init__(self, directory: str, jobids: Iterable[int]) -> None:
        self._path = f"{directory}/stderr-{'-'.join(map(str, jobids))}"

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
        """Record the size of the file to which the job is about to append."""
        with suppress(OSError, ValueError), open(self._path + _OFFSET, "wb") as file:
            file.write(b"%d" % os.path.getsize(path))

    def read_offset(self) -> int:
        """Return the position in its file at which the job's output starts; 0 if none was recorded."""
        with suppress(OSError, ValueError), open(self._path + _OFFSET, "rb") as file:
            return int(file.read())
        return 0

    def read(self) -> tuple[bytes, bool]:
        """Return the content, and whether it is complete."""
        for suffix in ("", _INCOMPLETE):
            with suppress(OSError), open(self._path + suffix, "rb") as file:
                return file.read(), not suffix
        return b"", False
