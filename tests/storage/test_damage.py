"""The quick search for damage in dumps and databases."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import os
import random
import re
import sqlite3
import subprocess
import sys
import tarfile
from compression import zstd
from contextlib import closing
from pathlib import Path

import pytest

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.storage import damage
from pytest_flux.storage.dump_archive import PIECE, read_archive

DUMP = (Path(__file__).parent.parent / "conformance" / "data" / "flux-0.88.0" / "dump.tar").read_bytes()
with tarfile.open(fileobj=io.BytesIO(DUMP)) as _archive:
    BETWEEN = _archive.getmembers()[20].offset
GZIP = gzip.compress(DUMP)
SKIPPED = b"\x5e\x2a\x4d\x18\x05\0\0\0index"

DAMAGED = {
    "empty": (b"", "empty"),
    "only zeros": (bytes(len(DUMP)), "empty"),
    "empty gzip": (gzip.compress(b""), "empty"),
    "cut in a header": (DUMP[: BETWEEN + 100], "truncated"),
    "cut between members": (DUMP[:BETWEEN], "no end marker"),
    "cut, then compressed": (gzip.compress(DUMP[:BETWEEN]), "no end marker"),
    "cut gzip": (GZIP[: len(GZIP) // 2], "truncated"),
    "cut bzip2": (bz2.compress(DUMP)[:100], "truncated"),
    "cut zstd": (zstd.compress(DUMP)[:100], "truncated"),
    "cut after a skipped frame": (
        zstd.compress(DUMP[:BETWEEN]) + SKIPPED + zstd.compress(DUMP[BETWEEN:])[:100],
        "truncated",
    ),
    "lost start": (bytes(2 * PIECE) + DUMP, "zeros"),
    "hole": (DUMP[:BETWEEN] + bytes(1024) + DUMP[BETWEEN + 1024 :], "zeros"),
}
NOT_DAMAGED = {
    "tar": DUMP,
    "gzip": GZIP,
    "tar and checksum": DUMP + b"0123abcd  dump.tar\n",
    "gzip and checksum": GZIP + b"0123abcd  dump.tar\n",
    "zstd": zstd.compress(DUMP),
    "zstd with a skipped frame": zstd.compress(DUMP[:BETWEEN]) + SKIPPED + zstd.compress(DUMP[BETWEEN:]),
    "zip": b"PK\x03\x04" + DUMP,
    "pzstd": b"\x50\x2a\x4d\x18" + DUMP,
    "legacy lz4": b"\x02\x21\x4c\x18" + DUMP,
    "lzop": b"\x89LZO" + DUMP,
    "cpio": b"070707" + DUMP,
    "no archive": b"some text\n",
}


def examine(tmp_path, content):
    (tmp_path / "dump").write_bytes(content)
    return damage.find_archive_damage(str(tmp_path / "dump"))


@pytest.mark.parametrize("kind", DAMAGED)
def test_damaged_archives(tmp_path, kind):
    content, words = DAMAGED[kind]
    assert words in examine(tmp_path, content)


@pytest.mark.parametrize("kind", NOT_DAMAGED)
def test_other_files(tmp_path, kind):
    assert examine(tmp_path, NOT_DAMAGED[kind]) == ""


def test_archives_over_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(damage, "EXAMINED_MAX", PIECE)
    members = DUMP[:BETWEEN] * (2 * PIECE // BETWEEN)
    assert "no end marker" in examine(tmp_path, members)
    assert examine(tmp_path, members + bytes(1024) + b"checksum\n") == ""
    assert "no end marker" in examine(tmp_path, gzip.compress(members))
    whole = gzip.compress(members * 2 + bytes(1024))
    assert examine(tmp_path, whole) == examine(tmp_path, whole + b"checksum\n") == ""
    assert "no end marker" in examine(tmp_path, whole[: len(whole) * 9 // 10])


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
def test_zeros_over_the_limit(tmp_path, monkeypatch, compress):
    monkeypatch.setattr(damage, "EXAMINED_MAX", PIECE)
    assert "zeros" in examine(tmp_path, compress(bytes(3 * PIECE)))


def pack(names, mode="w", size=10):
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode=mode) as archive:
        for name in names:
            member = tarfile.TarInfo(name)
            member.size = size
            archive.addfile(member, io.BytesIO(os.urandom(size)))
    return packed.getvalue()


@pytest.mark.parametrize("mode", ["w", "w:gz"])
@pytest.mark.parametrize("directory", ["", "./", "var/lib/flux/"])
def test_a_packed_statedir(tmp_path, mode, directory):
    names = [f"{directory}content.sqlite-wal", f"{directory}content.sqlite"]
    assert "a statedir, not a dump; unpack it" in examine(tmp_path, pack(names, mode))


@pytest.mark.parametrize("mode", ["w", "w:gz"])
def test_a_packed_statedir_over_the_limit(tmp_path, monkeypatch, mode):
    monkeypatch.setattr(damage, "EXAMINED_MAX", PIECE)
    assert "statedir" in examine(tmp_path, pack(["state/content.sqlite"], mode, size=2 * PIECE))


def test_a_key_with_the_name_of_the_database(tmp_path):
    assert examine(tmp_path, pack(["backup/content/sqlite"])) == ""


def test_a_database_without_its_log(tmp_path):
    (copy := tmp_path / "copy").mkdir()
    with closing(sqlite3.connect(tmp_path / "content.sqlite")) as database:
        database.executescript("PRAGMA journal_mode=WAL; CREATE TABLE objects (hash)")
        subprocess.run(["cp", "content.sqlite", "content.sqlite-wal", copy], cwd=tmp_path, check=True)
    assert damage.find_database_damage(str(copy / "content.sqlite")) == ""
    (copy / "content.sqlite-wal").unlink()
    assert "also copy the file content.sqlite-wal" in damage.find_database_damage(str(copy / "content.sqlite"))


def test_a_pipe_is_not_opened(tmp_path):
    os.mkfifo(pipe := str(tmp_path / "pipe"))
    assert damage.find_archive_damage(pipe) == damage.find_database_damage(pipe) == ""


@pytest.mark.parametrize("page_size", [4096, 65536])
def test_databases(tmp_path, page_size):
    path = str(tmp_path / "content.sqlite")
    with closing(sqlite3.connect(path)) as database:
        database.executescript(f"PRAGMA page_size={page_size}; CREATE TABLE objects (hash)")
    assert damage.find_database_damage(path) == ""
    os.truncate(path, page_size)
    assert f"it has {page_size} of {2 * page_size} bytes" in damage.find_database_damage(path)
    (log := tmp_path / "content.sqlite-wal").write_bytes(b"the missing pages")
    assert damage.find_database_damage(path) == ""
    log.unlink()
    os.truncate(path, 50)
    assert "no valid header" in damage.find_database_damage(path)


def test_the_locks_of_this_process_stay(tmp_path):
    path = str(tmp_path / "content.sqlite")
    writer = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('BEGIN EXCLUSIVE')"
    with closing(sqlite3.connect(path)) as database:
        database.executescript("CREATE TABLE objects (hash); BEGIN EXCLUSIVE")
        assert damage.find_database_damage(path) == ""
        done = subprocess.run([sys.executable, "-c", writer, path], capture_output=True, text=True, check=False)
    assert "database is locked" in done.stderr


@pytest.mark.parametrize("limit", [PIECE, damage.EXAMINED_MAX])
@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress])
def test_a_checksum_long_after_the_last_member_is_checked(tmp_path, monkeypatch, compress, limit):
    monkeypatch.setattr(damage, "EXAMINED_MAX", limit)
    whole = compress(DUMP + bytes(2 * PIECE))
    assert examine(tmp_path, whole) == examine(tmp_path, whole + b"checksum\n") == ""
    assert "truncated" in examine(tmp_path, whole[:-5])
    # In each format, this byte belongs to a checksum, or is covered by one.
    damaged = whole[:-5] + bytes([whole[-5] ^ 1]) + whole[-4:]
    assert "damaged" in examine(tmp_path, damaged)
    with pytest.raises(ProtocolError, match="damaged"):
        list(read_archive(io.BytesIO(damaged), check_end=True))


def compress_with_zstd(data):
    return zstd.compress(data, options={zstd.CompressionParameter.checksum_flag: 1})


@pytest.mark.parametrize("compress", [gzip.compress, compress_with_zstd])
@pytest.mark.parametrize("limit", [PIECE, damage.EXAMINED_MAX])
@pytest.mark.parametrize("place", ["value", "header"])
def test_a_wrong_checksum_warns_of_altered_values(tmp_path, monkeypatch, compress, limit, place):
    monkeypatch.setattr(damage, "EXAMINED_MAX", limit)
    values = [random.Random(seed).randbytes(2 * PIECE) for seed in range(3)]
    members = [tarfile.TarInfo(f"key{number}") for number in range(3)]
    for member in members:
        member.size = 2 * PIECE
    whole = b"".join(member.tobuf() + value for member, value in zip(members, values, strict=True)) + bytes(1024)
    altered = bytearray(whole)
    altered[5000 if place == "value" else 512 + 2 * PIECE] ^= 1
    # Both formats end with the checksum; gzip adds the size.
    trailer = 8 if compress is gzip.compress else 4
    data = compress(altered)[:-trailer] + compress(whole)[-trailer:]
    assert re.search("is damaged .* may have been altered", examine(tmp_path, data))
    with pytest.raises(ProtocolError, match="may have been altered"):
        list(read_archive(io.BytesIO(data), check_end=True))
