"""LZ4: Flux compresses blobs with it in `content.sqlite`, and can read archives in this format.

The standard library does not support LZ4, and the package `lz4` has no wheel for some systems, such as Alpine. So
that package is an optional extra, and this module replaces it where it is missing. It only decompresses, at about
40 MB/s. cramjam 2.15 has wheels everywhere, but cannot replace it: its incremental
decompressor has no output limit, so a small hostile archive could exhaust memory.

A block is a list of sequences. Each has literal bytes, and a match, which repeats earlier bytes:
https://github.com/lz4/lz4/blob/dev/doc/lz4_Block_format.md. A frame is a header and blocks: lz4_Frame_format.md in
the same directory. Checksums in frames are not verified.
"""

from __future__ import annotations

from pytest_flux.protocol.errors import ProtocolError

_MAGIC = b"\x04\x22\x4d\x18"
_SHORTEST_MATCH = 4
_NOT_COMPRESSED = 1 << 31
# The distance at which a match can begin in the previous block.
_WINDOW = 1 << 16


def decompress_block(data: bytes, limit: int, before: bytes = b"") -> bytes:
    """Decompress a block to at most ``limit`` bytes. Raises ProtocolError.

    ``before`` is the content before this block. Matches in the block may repeat bytes of that content.
    """
    out = bytearray(before)
    limit += len(before)
    position, end = 0, len(data)
    try:
        while True:
            token = data[position]
            position += 1
            length = token >> 4
            if length == 15:
                length, position = _long(data, position)
            if length > end - position or len(out) + length > limit:
                raise ProtocolError("an LZ4 block is damaged")
            out += data[position : position + length]
            position += length
            if position == end:
                return bytes(out[len(before) :])
            start = len(out) - (data[position] | data[position + 1] << 8)
            position += 2
            length = (token & 15) + _SHORTEST_MATCH
            if length == 15 + _SHORTEST_MATCH:
                length, position = _long(data, position)
                length += _SHORTEST_MATCH
            if not 0 <= start < len(out) or len(out) + length > limit:
                raise ProtocolError("an LZ4 block is damaged")
            match = out[start : start + length]
            # If a match is longer than its distance, it repeats the bytes that it has just written.
            out += match if len(match) == length else (match * (length // len(match) + 1))[:length]
    except IndexError:
        raise ProtocolError("an LZ4 block is truncated") from None


def _long(data: bytes, position: int) -> tuple[int, int]:
    """Decode a length of 15 or more: add the bytes at ``position`` to 15. Return the length and the next position."""
    length = 15
    while data[position] == 255:
        length += 255
        position += 1
    return length + data[position], position + 1


class FrameDecoder:
    """Decompresses one frame. Has the methods of the decompressors in the standard library."""

    def __init__(self) -> None:
        self._input = bytearray()
        self._output = bytearray()
        self._before = b""
        self._block_max = 0
        self._flags = 0
        self._has_ended = self._lacks_input = False

    def decompress(self, data: bytes, max_length: int) -> bytes:
        """Take more input, and return at most ``max_length`` bytes. Raises ProtocolError."""
        self._input += data
        self._lacks_input = False
        while len(self._output) < max_length and not self._has_ended and not self._lacks_input:
            self._lacks_input = not (self._take_block() if self._block_max else self._take_header())
        piece = bytes(self._output[:max_length])
        del self._output[:max_length]
        return piece

    @property
    def needs_input(self) -> bool:
        """Whether more input is needed before any more bytes can be returned."""
        return self._lacks_input and not self._output

    @property
    def eof(self) -> bool:
        """Whether the frame has ended and all its bytes have been returned."""
        return self._has_ended and not self._output

    @property
    def unused_data(self) -> bytes:
        """Data after the end of the frame."""
        return bytes(self._input) if self._has_ended else b""

    def _take_header(self) -> bool:
        if len(self._input) < 7:
            return False
        flags, size = self._input[4], self._input[5] >> 4 & 7
        if not self._input.startswith(_MAGIC) or flags >> 6 != 1 or size < 4:
            raise ProtocolError("not an LZ4 frame of version 1")
        if flags & 1:
            raise ProtocolError("an LZ4 frame needs a dictionary")
        length = 15 if flags & 8 else 7
        if len(self._input) < length:
            return False
        del self._input[:length]
        self._flags, self._block_max = flags, 1 << (8 + 2 * size)
        return True

    def _take_block(self) -> bool:
        size = int.from_bytes(self._input[:4], "little")
        is_plain, size = size >= _NOT_COMPRESSED, size % _NOT_COMPRESSED
        if size > self._block_max:
            raise ProtocolError(f"an LZ4 block of {size} bytes")
        # Only the value 0 is the end mark. 0x80000000 is an empty uncompressed block.
        is_end = not size and not is_plain
        has_checksum = self._flags & (4 if is_end else 16)
        end = 4 + size + (4 if has_checksum else 0)
        if len(self._input) < max(end, 4):
            return False
        data = bytes(self._input[4 : 4 + size])
        del self._input[:end]
        if is_end:
            self._has_ended = True
            return True
        block = data if is_plain else decompress_block(data, self._block_max, self._before)
        if not self._flags & 32:
            self._before = (self._before + block)[-_WINDOW:]
        self._output += block
        return True
