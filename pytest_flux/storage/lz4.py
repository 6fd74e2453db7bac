"""LZ4, through cramjam: Flux compresses the blobs in `content.sqlite` with it, and can read archives in this format.

Import this module only where it is needed, because loading cramjam takes milliseconds.

cramjam decompresses a frame in a single call without an output limit. So we find the end of each frame, and an upper
bound of its size, from the sizes of its blocks, and decompress it into a temporary file.
The format is described in https://github.com/lz4/lz4/blob/dev/doc/lz4_Frame_format.md.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO, NamedTuple

import cramjam

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.storage.errors import CorruptData, TrailingData
from pytest_flux.system.unpatched import open, os, tempfile

_RATIO_MAX = 255
"""LZ4 cannot compress by a larger factor."""

_MAGIC = 0x184D2204
_SKIPPABLE_MAGICS = range(0x184D2A50, 0x184D2A60)
_HAS_BLOCK_CHECKSUMS, _HAS_CONTENT_SIZE, _HAS_CONTENT_CHECKSUM = 16, 8, 4
_NOT_COMPRESSED = 1 << 31
_PIECE = 1 << 18
# liblz4's errors for a block that cannot be decoded. Its other errors mean that some of the output is wrong.
_MALFORMED_BLOCK = ("ERROR_decompressionFailed", "ERROR_maxBlockSize_invalid")


def compress_block(data: bytes) -> bytes:
    """Compress a blob as flux-core does, without a size prefix."""
    return bytes(cramjam.lz4.compress_block(data, store_size=False))


def decompress_block(data: bytes, size: int) -> bytes:
    """Decompress a blob of ``size`` bytes. Raises ProtocolError if it is damaged."""
    if not 0 <= size <= len(data) * _RATIO_MAX:
        raise ProtocolError(f"an LZ4 block of {len(data)} bytes cannot contain {size} bytes")
    blob = bytearray(size)
    try:
        written = cramjam.lz4.decompress_block_into(data, blob, output_len=size)
    except cramjam.DecompressionError:
        raise ProtocolError("an LZ4 block is malformed") from None
    if written != size:
        raise ProtocolError(f"an LZ4 block contains {written} bytes instead of {size}")
    return bytes(blob)


class _Extent(NamedTuple):
    """The size of a frame, and an upper bound of the size of its content, in bytes."""

    compressed: int
    content_max: int
    is_truncated: bool


def decompress_frames(read: Callable[[int], bytes], check_ratio: Callable[[int, int], None]) -> Iterator[bytes]:
    """Yield the content of consecutive frames in pieces. Nothing is yielded of a frame whose checksum is wrong.

    Before each frame is decompressed, ``check_ratio`` gets the total compressed and decompressed sizes up to its end.
    Raises ProtocolError for damage, and OSError if a temporary file cannot be written.
    """
    taken = given = 0
    # Zeros may pad the last frame.
    while magic := _number(read(4)):
        if magic in _SKIPPABLE_MAGICS:
            _skip(read, _number(read(4)))
            continue
        if magic != _MAGIC:
            raise TrailingData("the compressed archive is damaged (expected an LZ4 frame)")
        with _temporary_file() as (frame, native_frame), _temporary_file() as (content, native_content):
            extent = _copy_frame(read, frame)
            frame.flush()
            taken += extent.compressed
            check_ratio(taken, given + extent.content_max)
            problem = _decompress_frame(native_frame, native_content, is_truncated=extent.is_truncated)
            content.seek(0)
            while piece := content.read(_PIECE):
                given += len(piece)
                yield piece
        if problem is not None:
            raise problem


def _number(data: bytes) -> int:
    return int.from_bytes(data, "little")


def _skip(read: Callable[[int], bytes], count: int) -> None:
    while piece := read(min(count, _PIECE)):
        count -= len(piece)
    if count:
        raise ProtocolError("the compressed archive is truncated")


@contextmanager
def _temporary_file() -> Iterator[tuple[IO[bytes], cramjam.File]]:
    """Open a file without a name twice, because cramjam rejects Python's file objects."""
    descriptor, path = tempfile.mkstemp(prefix="flux-lz4-")
    with open(descriptor, "r+b") as file:
        try:
            # cramjam encodes paths as UTF-8, whatever the file system's encoding is.
            native = cramjam.File(path if path.isascii() else f"/dev/fd/{descriptor}")
        finally:
            os.unlink(path)
        yield file, native


def _copy_frame(read: Callable[[int], bytes], target: IO[bytes]) -> _Extent:
    """Copy the frame whose magic number has just been read."""

    def copy(count: int) -> bytes:
        data = read(count)
        target.write(data)
        if len(data) < count:
            raise EOFError
        return data

    target.write(_MAGIC.to_bytes(4, "little"))
    content_max = 0
    try:
        flags, descriptor = copy(2)
        block_max = 1 << (8 + 2 * (descriptor >> 4 & 7))
        # The header ends with a checksum of one byte.
        copy(9 if flags & _HAS_CONTENT_SIZE else 1)
        while header := _number(copy(4)):
            size = header & ~_NOT_COMPRESSED
            if size > block_max:
                # cramjam will stop at this block, and report it.
                return _Extent(target.tell(), content_max, is_truncated=False)
            content_max += size if header & _NOT_COMPRESSED else min(size * _RATIO_MAX, block_max)
            copy(size + 4 if flags & _HAS_BLOCK_CHECKSUMS else size)
        if flags & _HAS_CONTENT_CHECKSUM:
            copy(4)
    except EOFError:
        return _Extent(target.tell(), content_max, is_truncated=True)
    return _Extent(target.tell(), content_max, is_truncated=False)


def _decompress_frame(frame: cramjam.File, content: cramjam.File, *, is_truncated: bool) -> ProtocolError | None:
    """Return None, or the reason why only a part of the frame was decompressed. Raise if that part is unreliable."""
    frame.seek(0)
    try:
        cramjam.lz4.decompress_into(frame, content)
    except cramjam.DecompressionError as error:
        reason = str(error)
    else:
        return None
    # cramjam uses the same exception for a full disk.
    if found := re.search(r"\(os error (\d+)\)", reason):
        number = int(found[1])
        raise OSError(number, f"cannot decompress LZ4 in {tempfile.gettempdir()} (TMPDIR): {os.strerror(number)}")
    if is_truncated and "ERROR_" not in reason:
        return ProtocolError("the compressed archive is truncated")
    if not reason.endswith(_MALFORMED_BLOCK):
        raise CorruptData(reason)
    return CorruptData(reason)
