"""LZ4 blobs and archives. The package `lz4` is an independent writer."""

from __future__ import annotations

import errno
import io
import os
import random
import resource
import subprocess
import sys

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.storage import dump_archive
from pytest_flux.storage.dump_archive import Pieces
from pytest_flux.storage.lz4 import compress_block, decompress_block
from pytest_flux.system import unpatched

TEXTS = st.lists(st.binary(max_size=40), max_size=4).flatmap(
    lambda words: st.lists(st.sampled_from([*words, b"{}", bytes(300)]), max_size=60).map(b"".join)
)
"""Bytes that repeat themselves, near and far."""

LONG = bytes(range(256)) * 300 + random.Random(0).randbytes(300_000) + bytes(100_000) + b"end"
NO_REFERENCE = "the package `lz4` is not installed"


def compress(content):
    return bytes(cramjam.lz4.compress(content))


def read(data):
    """The content that is yielded, and the error that follows it."""
    content = b""
    try:
        for piece in Pieces(io.BytesIO(data)):
            content += piece
    except ProtocolError as error:
        return content, str(error)
    return content, ""


@given(TEXTS)
def test_blobs_have_no_size_prefix(text):
    block = pytest.importorskip("lz4.block", reason=NO_REFERENCE)
    assert decompress_block(block.compress(text, store_size=False), len(text)) == text
    assert block.decompress(compress_block(text), uncompressed_size=len(text)) == text


@pytest.mark.parametrize(
    ("data", "size"),
    [
        (b"", 0),
        (b"\x10", 1),  # one literal, which is missing
        (b"\xf0\xff", 100),  # a length that does not end
        (b"\x00\x01\x00", 100),  # a match before the beginning
        (b"\x20ab", 1),
        (b"\x20ab", 3),
        (b"\x20ab", -2),
        (b"\x20ab", 1 << 60),
    ],
)
def test_damaged_blobs(data, size):
    with pytest.raises(ProtocolError, match="an LZ4 block"):
        decompress_block(data, size)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"block_linked": False, "store_size": False},
        {"content_checksum": True, "block_checksum": True},
        {"block_size": 7, "compression_level": 9},
    ],
)
def test_consecutive_frames(options):
    frame = pytest.importorskip("lz4.frame", reason=NO_REFERENCE).compress(LONG, **options)
    skippable = bytes.fromhex("502a4d18 02000000 6869")
    assert read(frame + compress(b"") + skippable + frame + bytes(100)) == (LONG * 2, "")


@pytest.mark.parametrize(
    "frame",
    [
        "04224d18 604082 00000080 02000080 6869 00000000",
        # With block checksums. The empty block has one, too.
        "04224d18 7040ad 00000080 055dcc02 02000080 6869 64a5a7da 00000000",
    ],
)
def test_an_empty_uncompressed_block_does_not_end_the_frame(frame):
    assert read(bytes.fromhex(frame) * 2) == (b"hihi", "")


def test_text_after_the_last_frame_is_reported_after_the_content():
    assert read(compress(LONG) + b"text") == (LONG, "the compressed archive is damaged (expected an LZ4 frame)")


def test_no_flipped_bit_gives_wrong_data():
    text = b"".join(b"step %d converged;" % number for number in range(30))
    frame = compress(text)
    for bit in range(32, 8 * len(frame)):
        damaged = bytearray(frame)
        damaged[bit // 8] ^= 1 << bit % 8
        content, error = read(bytes(damaged))
        assert text.startswith(content), bit
        assert content == text or "damaged" in error or "truncated" in error, bit


def test_a_wrong_checksum_withholds_the_whole_frame():
    content, error = read(compress(b"first") + compress(LONG).replace(b"end", b"End"))
    assert content == b"first"
    assert "damaged" in error


def test_the_blocks_before_a_cut_are_read():
    frame = compress(LONG)
    for size in (4, 5, 9, 200_000, len(frame) - 8, len(frame) - 1):
        content, error = read(frame[:size])
        assert error == "the compressed archive is truncated"
        assert LONG.startswith(content)
        assert len(content) >= size - 100


@pytest.mark.parametrize("block", ["03000000 000900", "ffffff00"])
def test_the_blocks_before_a_malformed_one_are_read(block):
    intact = f"00000180 {'61' * (1 << 16)}" * 5
    content, error = read(bytes.fromhex(f"04224d18 604082 {intact} {block} 00000000"))
    # cramjam may drop the output that it has buffered.
    assert set(content) == {ord("a")}
    assert 4 << 16 <= len(content) <= 5 << 16
    assert "damaged" in error


def test_expansion_is_limited_before_anything_is_written(monkeypatch):
    monkeypatch.setattr(dump_archive, "_GIVEN_MIN", 1 << 18)
    assert read(compress(LONG)) == (LONG, "")
    assert read(compress(bytes(1 << 23))) == (b"", "the compressed archive expands to more than 200 times its size")


@pytest.mark.parametrize("name", ["plain", os.fsdecode(b"caf\xe9")])
def test_temporary_files_have_no_names(tmp_path, monkeypatch, name):
    (tmp_path / name).mkdir()
    monkeypatch.setattr(unpatched.tempfile, "gettempdir", lambda: str(tmp_path / name))
    pieces = iter(Pieces(io.BytesIO(compress(LONG))))
    first = next(pieces)
    assert os.listdir(tmp_path / name) == []
    assert first + b"".join(pieces) == LONG


def test_a_failed_write_is_not_called_damage():
    program = "import sys; from pytest_flux.storage.dump_archive import Pieces; list(Pieces(sys.stdin.buffer))"
    done = subprocess.run(
        [sys.executable, "-B", "-c", program],
        input=compress(bytes(1 << 22)),
        capture_output=True,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 20, 1 << 20)),
    )
    assert f"OSError: [Errno {errno.EFBIG}] cannot decompress LZ4 in ".encode() in done.stderr
