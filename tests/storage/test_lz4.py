"""LZ4 without the package `lz4`, compared with that package."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.storage.lz4 import FrameDecoder, decompress_block

TEXTS = st.lists(st.binary(max_size=40), max_size=4).flatmap(
    lambda words: st.lists(st.sampled_from([*words, b"{}", bytes(300)]), max_size=60).map(b"".join)
)
"""Bytes that repeat themselves, near and far."""

LONG = bytes(range(256)) * 300 + bytes(100_000) + b"end"


def decode(data: bytes, step: int = 1 << 20) -> tuple[bytes, bytes]:
    """The content of a frame that arrives in pieces, and what follows it."""
    decoder, content = FrameDecoder(), b""
    for start in range(0, len(data), step):
        content += decoder.decompress(data[start : start + step], 1000)
        while not decoder.eof and not decoder.needs_input:
            content += decoder.decompress(b"", 1000)
        if decoder.eof:
            return content, decoder.unused_data + data[start + step :]
    raise AssertionError("the frame does not end")


@pytest.mark.slow
@given(TEXTS)
def test_frames(text: bytes) -> None:
    frame = pytest.importorskip("lz4.frame", reason="the extra `lz4` is not installed")
    assert decode(frame.compress(text) + b"rest") == (text, b"rest")


@given(TEXTS)
def test_blocks_of_the_package(text: bytes) -> None:
    block = pytest.importorskip("lz4.block", reason="the extra `lz4` is not installed")
    assert decompress_block(block.compress(text, store_size=False), len(text)) == text


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"block_linked": False, "store_size": False},
        {"content_checksum": True, "block_checksum": True},
        {"block_size": 7, "compression_level": 9},
    ],
)
def test_frames_of_the_package(options: dict[str, int]) -> None:
    frame = pytest.importorskip("lz4.frame", reason="the extra `lz4` is not installed")
    assert decode(frame.compress(LONG, **options) + b"rest", 100) == (LONG, b"rest")


@pytest.mark.parametrize(
    "frame",
    [
        "04224d18 604082 00000080 02000080 6869 00000000",
        # With block checksums. The empty block has one, too.
        "04224d18 7040ad 00000080 055dcc02 02000080 6869 64a5a7da 00000000",
    ],
)
@pytest.mark.parametrize("step", [1, 100])
def test_an_empty_uncompressed_block_does_not_end_the_frame(frame, step):
    assert decode(bytes.fromhex(frame) + b"rest", step) == (b"hi", b"rest")


@given(TEXTS, st.data())
def test_damaged_block_raises_protocol_error_or_stays_within_the_size_limit(text: bytes, data: st.DataObject) -> None:
    package = pytest.importorskip("lz4.block", reason="the extra `lz4` is not installed")
    block = bytearray(package.compress(text, store_size=False))
    block[data.draw(st.integers(0, len(block) - 1))] = data.draw(st.integers(0, 255))
    del block[data.draw(st.integers(1, len(block))) :]
    try:
        assert len(decompress_block(bytes(block), len(text))) <= len(text)
    except ProtocolError:
        pass


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\x10",  # one literal, which is missing
        b"\xf0\xff",  # a length that does not end
        b"\x00\x01\x00",  # a match before the beginning
        b"\x10a\x00\x00\x00",  # a match of no distance
        b"\x1fa\x01\x00\xff\xff\x00\x00",  # a match longer than the limit
    ],
)
def test_blocks_that_make_no_sense(data: bytes) -> None:
    with pytest.raises(ProtocolError, match="an LZ4 block is"):
        decompress_block(data, 100)


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (b"\x04\x22\x4d\x18\x20\x40\x00", "not an LZ4 frame"),
        (b"\x04\x22\x4d\x18\x61\x40\x00", "needs a dictionary"),
        (b"\x04\x22\x4d\x18\x60\x40\x82\xff\xff\xff\x00", "block of 16777215 bytes"),
    ],
)
def test_frames_that_make_no_sense(data: bytes, text: str) -> None:
    with pytest.raises(ProtocolError, match=text):
        FrameDecoder().decompress(data, 100)
