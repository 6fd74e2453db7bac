"""A file to which many processes append lines, even while the disk is full.

A test may fill the disk on purpose, and the evidence of its mistakes must survive that. A full disk usually still
accepts empty files, so a line that does not fit is stored in the *names* of empty files beside the log::

    LOG.SIZE.TOKEN.INDEX.COUNT.TEXT

``SIZE`` is the size of the log at that time, which keeps the lines in order. ``TOKEN`` is unique to the line, and
``TEXT`` is part ``INDEX`` of ``COUNT`` of its compressed content.

Two bits of the log's mode, which can always be changed, tell readers that there are such files, and that a line was
lost nevertheless.
"""

from __future__ import annotations

import base64
import errno
import stat
from contextlib import suppress

from pytest_flux.system.unpatched import open, os, time

NO_SPACE = (errno.ENOSPC, errno.EDQUOT)

_HAS_NAMES, _HAS_LOST = stat.S_IXUSR, stat.S_IXGRP
_PART = 180
"""The characters of text in each name. A name can have 255 in all."""


def append(path: str, line: bytes, *, create: bool) -> None:
    """Add a line, which must not contain a newline. Raises OSError."""
    flags = os.O_WRONLY | os.O_APPEND
    if create:
        flags |= os.O_CREAT
    with open(os.open(path, flags, 0o600), "wb", buffering=0) as file:
        # A single write keeps the lines of several processes apart. The first newline ends a line that was cut short.
        data = b"\n%b\n" % line
        try:
            if file.write(data) == len(data):
                return
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
    _store_in_names(path, line)


def _store_in_names(path: str, line: bytes) -> None:
    import zlib

    text = base64.urlsafe_b64encode(zlib.compress(line)).decode()
    parts = [text[start : start + _PART] for start in range(0, len(text), _PART)]
    status = os.stat(path)
    os.chmod(path, status.st_mode | _HAS_NAMES)
    prefix = f"{path}.{status.st_size}.{time.time_ns():x}{os.urandom(2).hex()}"
    for index, part in enumerate(parts):
        open(f"{prefix}.{index}.{len(parts)}.{part}", "xb").close()


def mark_loss(path: str) -> None:
    """Tell the reader of a log that something could not be recorded."""
    with suppress(OSError):
        os.chmod(path, os.stat(path).st_mode | _HAS_LOST)


def take_loss(path: str) -> bool:
    """Whether :func:`mark_loss` was called since the last call of this function. Raises OSError."""
    mode = os.stat(path).st_mode
    if not mode & _HAS_LOST:
        return False
    os.chmod(path, mode & ~_HAS_LOST)
    # Some file systems show the same mode for every file.
    return not os.stat(path).st_mode & _HAS_LOST


def remove(path: str) -> None:
    """Remove a log. Raises OSError."""
    for name in _names(path):
        os.unlink(f"{path}.{name}")
    os.unlink(path)


def _names(path: str) -> list[str]:
    """The names that hold lines, without the log's own name."""
    if not os.stat(path).st_mode & _HAS_NAMES:
        return []
    directory, own = os.path.split(path)
    return [name.removeprefix(f"{own}.") for name in os.listdir(directory) if name.startswith(f"{own}.")]


class LineReader:
    """Reads each line of a log once."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._position = 0
        self._tokens: set[str] = set()

    def read(self) -> list[bytes]:
        """Return the new lines, in order. Some may have been cut short. Raises OSError.

        An incomplete last line is left for later, because it may still be being written.
        """
        with open(self.path, "rb") as file:
            file.seek(self._position)
            data = file.read()
        found = self._read_names()
        for line in data.split(b"\n")[:-1]:
            if line:
                found.append((self._position, line))
            self._position += len(line) + 1
        return [line for _, line in sorted(found, key=lambda each: each[0])]

    def _read_names(self) -> list[tuple[int, bytes]]:
        lines: dict[tuple[str, int, int], dict[int, str]] = {}
        for name in _names(self.path):
            with suppress(ValueError):
                size, token, index, count, part = name.split(".")
                lines.setdefault((token, int(size), int(count)), {})[int(index)] = part
        found = []
        for (token, position, total), parts in sorted(lines.items()):
            if len(parts) == total and token not in self._tokens:
                self._tokens.add(token)
                found.append((position, _decode("".join(part for _, part in sorted(parts.items())))))
        return found


def _decode(text: str) -> bytes:
    import zlib

    try:
        return zlib.decompress(base64.urlsafe_b64decode(text))
    except (ValueError, zlib.error):
        return b""
