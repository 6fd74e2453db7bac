"""Find out quickly, without changing it, whether saved state is empty, has lost its end, or is no dump.

Each function returns a description of the damage, or "" if it has found none. Errors of reading a file are left to
the broker, which reports them when it starts.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from contextlib import suppress
from typing import IO

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.storage.database_logs import LOG_SUFFIXES, find_log
from pytest_flux.storage.dump_archive import PIECE, Pieces, UnsupportedFormat, read_archive
from pytest_flux.storage.errors import CorruptData, TrailingData
from pytest_flux.storage.tar import BLOCK, Member, TarDecoder
from pytest_flux.system.current_process import open_descriptors
from pytest_flux.system.unpatched import open, os

EXAMINED_MAX = 32 << 20
"""The largest archive that is examined completely, in bytes after decompression. The broker has to read it again."""

NO_KEYS = "the archive has no keys"
"""A dump of an empty KVS looks like a small one that a crash has filled with zeros, so this may be no damage."""

_SIZES_WITHOUT_KEYS = (2 * BLOCK, 20 * BLOCK)
"""The end marker alone, and padded to tar's default record."""
_TAR_SIGNATURE, _TAR_SIGNATURE_OFFSET = b"ustar", 257
_OTHER_SIGNATURES = (b"0707", b"\x50\x2a\x4d\x18", b"\x02\x21\x4c\x18", b"\x89LZO")
"""cpio, pzstd, `lz4 -l` and lzop. Only an installed Flux reads these, but a tar header may be legible in them."""
_SQLITE_SIGNATURE = b"SQLite format 3\0"
_SQLITE_HEADER_SIZE = 100
_MOST_FILES_OF_A_STATEDIR = 100
_STARTS_WITH_ZEROS = "the archive is damaged: it starts with zeros"
_NO_TABLES = "the database has no tables; if it is a copy, also copy the file content.sqlite-wal"


def find_archive_damage(path: str) -> str:
    """Examine a dump. Beyond EXAMINED_MAX, check only its compression and its end."""
    # Reading a pipe would take the data away from the broker.
    if not os.path.isfile(path):
        return ""
    if packed := find_packed_statedir(path):
        return packed
    # Python may have been built without the module for a compression that an installed Flux can read.
    with suppress(OSError, ImportError, UnsupportedFormat), open(path, "rb") as file:
        if os.fstat(file.fileno()).st_size > EXAMINED_MAX and _is_tar(file.read(BLOCK)):
            file.seek(-PIECE, os.SEEK_END)
            return _examine_end(file.read())
        file.seek(0)
        return _examine_members(file)
    return ""


def _is_tar(start: bytes | bytearray) -> bool:
    return start.startswith(_TAR_SIGNATURE, _TAR_SIGNATURE_OFFSET)


def _has_lost_start(content: bytearray) -> bool:
    """Whether zeros stand in place of the first header. Any reader of tar takes them for the end of the archive."""
    return content.startswith(bytes(BLOCK))


def _examine_end(end: bytes | bytearray) -> str:
    # Padding or a checksum may follow the end marker.
    return "" if bytes(2 * BLOCK) in end else "the archive is truncated: it has no end marker"


def has_other_format(path: str) -> bool:
    """Whether a file has a format that only an installed Flux can read, so that we cannot examine it."""
    try:
        with open(path, "rb") as file:
            return next(iter(Pieces(file)), b"").startswith(_OTHER_SIGNATURES)
    except (OSError, ImportError, ProtocolError) as error:
        return isinstance(error, UnsupportedFormat)


def find_packed_statedir(path: str) -> str:
    """Look for the database among the first members. A dump writes the dots of a key as slashes, so it has none."""
    if not os.path.isfile(path):
        return ""
    decoder, size = TarDecoder(), 0
    with suppress(OSError, ImportError, ProtocolError), open(path, "rb") as file:
        for piece in Pieces(file):
            for event in decoder.receive(piece):
                if decoder.members > _MOST_FILES_OF_A_STATEDIR:
                    return ""
                if isinstance(event, Member) and os.path.basename(event.name) == "content.sqlite":
                    return "the archive contains a statedir, not a dump; unpack it, and use that directory instead"
            size += len(piece)
            if size > EXAMINED_MAX:
                break
    return ""


def _examine_members(file: IO[bytes]) -> str:
    content, pieces = bytearray(), iter(Pieces(file))
    try:
        with suppress(TrailingData):
            for piece in pieces:
                content += piece
                if len(content) > EXAMINED_MAX:
                    if _has_lost_start(content):
                        return _STARTS_WITH_ZEROS
                    return _examine_large(content, pieces) if _is_tar(content) else ""
    except UnsupportedFormat:
        raise
    except CorruptData as error:
        return str(error)
    except ProtocolError as error:
        # The members can tell how much is left.
        return (len(content) >= BLOCK and _examine_content(content)) or str(error)
    return _examine_content(content)


def _examine_content(content: bytearray) -> str:
    # A crash can leave a file that has its size, but only zeros.
    if not content.strip(b"\0"):
        return NO_KEYS if len(content) in _SIZES_WITHOUT_KEYS else "the archive is empty"
    is_tar = _TAR_SIGNATURE in content[:PIECE] and not content.startswith(_OTHER_SIGNATURES)
    if not (is_tar or _has_lost_start(content)):
        return ""
    try:
        for _ in read_archive(io.BytesIO(content), size_limit=0, check_end=True):
            pass
    except ProtocolError as error:
        return str(error)
    return ""


def _examine_large(start: bytearray, rest: Iterator[bytes]) -> str:
    """Decompress the rest of an archive, and examine only its last bytes."""
    end, problem = start[-PIECE:], ""
    try:
        with suppress(TrailingData):
            for piece in rest:
                end += piece
                del end[:-PIECE]
    except CorruptData as error:
        return str(error)
    except ProtocolError as error:
        problem = str(error)
    return _examine_end(end) or problem


def find_database_damage(path: str) -> str:
    """Compare the size of a ``content.sqlite`` with its header, which has the size and number of the pages."""
    if not os.path.isfile(path):
        return ""
    try:
        status = os.stat(path)
        # Closing a file releases all locks of this process on it, including those of the test's SQLite connection.
        if _is_open_here(status):
            return ""
        with open(path, "rb") as file:
            header, size = file.read(_SQLITE_HEADER_SIZE), status.st_size
        # After a crash, these files have the pages that the database lacks.
        logs = [find_log(path, suffix) for suffix in LOG_SUFFIXES]
        has_log = any(os.path.isfile(log) and os.path.getsize(log) for log in logs)
    except OSError:
        return ""
    if not size:
        return "the database is empty"
    if has_log:
        return ""
    if len(header) < _SQLITE_HEADER_SIZE or not header.startswith(_SQLITE_SIGNATURE):
        return "the database has no valid header"
    page_size, pages = int.from_bytes(header[16:18], "big"), int.from_bytes(header[28:32], "big")
    expected = pages * (1 << 16 if page_size == 1 else page_size)
    if size < expected:
        return f"the database is truncated: it has {size} of {expected} bytes"
    # The first page has only the schema. Until SQLite's first checkpoint, all tables are in the log.
    if pages == 1:
        return _NO_TABLES
    return ""


def _is_open_here(status: os.stat_result) -> bool:
    for descriptor in open_descriptors():
        # Another thread may have closed it.
        with suppress(OSError):
            if os.path.samestat(os.fstat(descriptor), status):
                return True
    return False
