"""The files to which the results of a replay are written."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from pytest_flux.system.unpatched import open, os, shutil, tempfile

Path = str | os.PathLike[str]


def check_destination(name: str, path: Path, source: Path) -> None:
    """Raise ValueError if ``path``, the value of the argument ``name``, is the file ``source``."""
    if os.path.isfile(path) and os.path.isfile(source) and os.path.samefile(path, source):
        raise ValueError(f"{name}={os.fspath(path)!r} would overwrite the source of the result; choose another file")


@contextmanager
def open_table(path: Path) -> Iterator[IO[str]]:
    """Open a CSV file for writing. Earlier content is replaced only if the block succeeds. Raises OSError.

    The new content is copied rather than renamed, because the caller may hold the file open, as with
    ``NamedTemporaryFile`` or ``/dev/stdout``.
    """
    if not os.path.isfile(path) or not os.path.getsize(path):
        with open(path, "w", newline="", encoding="utf-8") as file:
            yield file
        return
    # Prefer the file's own directory: TMPDIR may be small, or in memory.
    directory = os.path.dirname(os.path.abspath(path))
    place = directory if os.access(directory, os.W_OK) else None
    with (
        open(os.open(path, os.O_WRONLY), "w", newline="", encoding="utf-8") as file,
        tempfile.TemporaryFile("w+", newline="", encoding="utf-8", dir=place) as draft,
    ):
        yield draft
        draft.seek(0)
        file.truncate(0)
        shutil.copyfileobj(draft, file)
