"""Archives and databases that are damaged, or malicious: an error or a partial result, and no harm."""

from __future__ import annotations

import bz2
import gzip
import io
import json
import lzma
import os
import random
import shutil
import sqlite3
import tarfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import pytest_flux
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.kvs_tree import TreeBuilder
from pytest_flux.storage.dump_archive import restore_archive
from tests.embedded.postmortem.damage import archive_of, look_at, peak
from tests.embedded.postmortem.instances import shell

RECORDED = Path(__file__).parents[2] / "conformance" / "data" / "flux-0.88.0"
ROUNDS = 60

Damage = Callable[[bytearray, random.Random], bytes]


def truncate(data: bytearray, dice: random.Random) -> bytes:
    return bytes(data[: dice.randrange(len(data))])


def flip(data: bytearray, dice: random.Random) -> bytes:
    for _ in range(dice.choice((1, 8, 200))):
        data[dice.randrange(len(data))] ^= 1 << dice.randrange(8)
    return bytes(data)


def tear(data: bytearray, dice: random.Random) -> bytes:
    """Pages that were never written, or hold something else."""
    for _ in range(dice.choice((1, 3, 10))):
        start = dice.randrange(len(data)) // 512 * 512
        data[start : start + 4096] = dice.choice((bytes(4096), dice.randbytes(4096)))[: len(data) - start]
    return bytes(data)


def scramble(data: bytearray, dice: random.Random) -> bytes:
    """Parts in another place."""
    first, second = (dice.randrange(len(data) // 512) * 512 for _ in range(2))
    data[first : first + 512], data[second : second + 512] = data[second : second + 512], data[first : first + 512]
    return bytes(data)


DAMAGES = (truncate, flip, tear, scramble)


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize(
    "compress",
    [
        bytes,
        gzip.compress,
        *(pytest.param(compress, marks=pytest.mark.slow) for compress in (bz2.compress, lzma.compress)),
    ],
    ids=["tar", "gz", "bz2", "xz"],
)
def test_archives(damage: Damage, compress: Callable[[bytes], bytes], tmp_path: Path) -> None:
    dice = random.Random(7)
    original = compress((RECORDED / "dump.tar").read_bytes())
    path = tmp_path / "dump.tar"
    said = 0
    for _ in range(ROUNDS // 4):
        path.write_bytes(damage(bytearray(original), dice))
        said += bool(look_at(path))
    assert said or damage in (flip, scramble)
    assert os.listdir(tmp_path) == ["dump.tar"]


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_databases(damage: Damage, tmp_path: Path) -> None:
    dice = random.Random(11)
    original = (RECORDED / "content.sqlite").read_bytes()
    path = tmp_path / "content.sqlite"
    for _ in range(ROUNDS):
        path.write_bytes(damage(bytearray(original), dice))
        before = path.read_bytes()
        look_at(tmp_path)
        assert path.read_bytes() == before
    assert os.listdir(tmp_path) == ["content.sqlite"]


@pytest.mark.slow
def test_most_jobs_usually_survive_one_zeroed_database_page(tmp_path: Path) -> None:
    data = bytearray((RECORDED / "content.sqlite").read_bytes())
    found = []
    for page in range(1, len(data) // 4096):
        torn = bytearray(data)
        torn[page * 4096 : (page + 1) * 4096] = bytes(4096)
        (tmp_path / "content.sqlite").write_bytes(torn)
        try:
            with pytest_flux.open_dump(tmp_path) as dump:
                found.append(len(dump.jobs()))
        except FluxError, ProtocolError:
            found.append(-1)
    assert sum(count >= 6 for count in found) > len(found) * 0.7


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE objects SET size = 'many'",
        "UPDATE objects SET size = 1 << 40",
        "UPDATE objects SET size = -7",
        "UPDATE objects SET object = 5",
        "UPDATE objects SET object = NULL",
        "UPDATE objects SET object = 'text'",
        "UPDATE objects SET hash = 5 WHERE rowid = 1",
        "UPDATE checkpt_v2 SET value = '[[[['",
        "UPDATE checkpt_v2 SET value = '[]'",
        "UPDATE checkpt_v2 SET value = 5",
        'UPDATE checkpt_v2 SET value = \'{"version":1,"rootref":[],"sequence":"x"}\'',
        "UPDATE checkpt_v2 SET value = json_set(value, '$.timestamp', 'then')",
        "UPDATE checkpt_v2 SET value = json_set(value, '$.timestamp', -1e400)",
        "UPDATE checkpt_v2 SET value = json_set(value, '$.version', json('[]'))",
        "DELETE FROM checkpt_v2",
        "DELETE FROM objects",
        "DROP TABLE objects",
        "DROP TABLE checkpt_v2",
        "DROP TABLE checkpt_v2; CREATE TABLE checkpt_v2 (id TEXT, other BLOB)",
        "DROP TABLE objects; CREATE VIEW objects AS SELECT 1 AS hash, 2 AS size, 3 AS object, 4 AS epoch",
        "CREATE TRIGGER t AFTER INSERT ON checkpt_v2 BEGIN DELETE FROM objects; END",
    ],
)
def test_wrong_types(statement: str, tmp_path: Path) -> None:
    shutil.copy(RECORDED / "content.sqlite", tmp_path)
    database = sqlite3.connect(tmp_path / "content.sqlite")
    database.executescript(statement)
    database.close()
    look_at(tmp_path)


EVIL = (
    ("../../../../../../../../tmp/evil", b"x", ""),
    ("/etc/evil", b"x", ""),
    ("a/../../evil", b"x", ""),
    ("link", None, "/etc/passwd"),
    ("link/inside", b"x", ""),
    ("out", None, "../../.."),
    ("ns", None, "a::b::c"),
    ("", b"x", ""),
    ("////", b"x", ""),
    ("." * 300, b"x", ""),
    ("d/" * 5000 + "x", b"x", ""),
    ("n" * 60000, b"x", ""),
    ("good", b"fine", ""),
)


@pytest.mark.slow
def test_archive_names_and_links_are_never_used_as_file_system_paths(tmp_path: Path) -> None:
    inside = tmp_path / "inside"
    inside.mkdir()
    path = inside / "dump.tar"
    path.write_bytes(archive_of(*EVIL).getvalue())
    done = shell("-s1", f"--recovery={path}", script="flux kvs get good; flux kvs get etc.evil", cwd=inside)
    assert done.stdout.splitlines() == ["fine", "x"]
    assert "content.restore" in done.stderr
    assert "left out: not a key: '../../../../../../../../tmp/evil'" in done.stderr
    assert os.listdir(tmp_path) == ["inside"]
    assert os.listdir(inside) == ["dump.tar"]
    assert not os.path.exists("/tmp/evil")
    assert not os.path.exists("/etc/evil")


def _bomb(path: Path, member_size: int, compress: str) -> None:
    """One member of zeros, of which a compressed archive has a thousandth."""
    mode: Any = f"w:{compress}"
    with tarfile.open(path, mode) as archive:
        info = tarfile.TarInfo("bomb")
        info.size = member_size
        archive.addfile(info, _Zeros(member_size))


class _Zeros(io.RawIOBase):
    def __init__(self, size: int) -> None:
        self._left = size

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        size = self._left if size < 0 else min(size, self._left)
        self._left -= size
        return bytes(size)


@pytest.mark.slow
@pytest.mark.parametrize("compress", ["gz", "bz2"])
@pytest.mark.heavy
def test_bombs(compress: str, tmp_path: Path) -> None:
    path = tmp_path / "bomb.tar"
    _bomb(path, 400 << 20, compress)
    assert path.stat().st_size < 1 << 20
    source = "pytest_flux.embedded.postmortem.open_dump(sys.argv[1]).close()"
    assert peak(source, str(path)) < 100 << 20


@pytest.mark.slow
def test_a_member_that_is_larger_than_its_archive(tmp_path: Path) -> None:
    info = tarfile.TarInfo("a")
    info.size = 1 << 40
    (tmp_path / "d.tar").write_bytes(info.tobuf(tarfile.GNU_FORMAT) + b"x" * 10000)
    source = "pytest_flux.embedded.postmortem.open_dump(sys.argv[1]).close()"
    assert peak(source, str(tmp_path / "d.tar")) < 50 << 20


@pytest.mark.slow
def test_more_names_than_there_is_memory_for() -> None:
    members = [(f"d{index}/{'n' * 50}", b"", "") for index in range(2000)]
    blobs = []

    def store(blob: bytes) -> str:
        blobs.append(blob)
        return "sha1-" + "0" * 40

    with pytest.MonkeyPatch.context() as patch:
        limited = partial(TreeBuilder, memory_max=100_000)
        patch.setattr("pytest_flux.storage.dump_archive.TreeBuilder", limited)
        with pytest.raises(ProtocolError, match="too many keys"):
            restore_archive(archive_of(*members), store)
        restored = restore_archive(archive_of(*members), store, partial=True)
    assert 0 < restored.keys < 1000
    assert "too many keys" in restored.problem


@pytest.mark.slow
def test_exponentially_many_keys_are_looked_up_and_iterated_with_bounded_memory(tmp_path: Path) -> None:
    """Forty levels of directories, each with eight references to the next, describe 8**40 keys in a few blobs."""
    from pytest_flux.protocol import treeobj
    from pytest_flux.protocol.blobref import encode_blobref, hasher
    from pytest_flux.storage.content_sqlite import SqliteBacking

    digest = hasher("sha1")
    backing = SqliteBacking(str(tmp_path / "content.sqlite"), volatile=True)
    blob = treeobj.directory({"x": treeobj.val(b"1")}).encode()
    for _ in range(40):
        backing.store([(digest(blob), blob)])
        ref = encode_blobref("sha1", digest(blob))
        blob = treeobj.directory({name: treeobj.dirref(ref) for name in "abcdefgh"}).encode()
    backing.store([(digest(blob), blob)])
    backing.put_checkpoint(
        {"version": 1, "rootref": encode_blobref("sha1", digest(blob)), "sequence": 0, "timestamp": 0}
    )
    backing.close()
    with pytest_flux.open_dump(tmp_path) as dump:
        assert dump.kvs.get(".".join("a" * 40) + ".x") == b"1"
    source = """import itertools
    with pytest_flux.embedded.postmortem.open_dump(sys.argv[1]) as dump:
        list(itertools.islice(dump.kvs.keys(), 3))"""
    assert peak(source, str(tmp_path)) < 400 << 20


@pytest.mark.slow
@pytest.mark.parametrize("damage", DAMAGES)
def test_recovery_from_a_damaged_file_works_or_reports_it_and_never_modifies_it(
    damage: Damage, tmp_path: Path
) -> None:
    dice = random.Random(3)
    for kind in ("dump.tar", "content.sqlite"):
        path = tmp_path / kind
        path.write_bytes(damage(bytearray((RECORDED / kind).read_bytes()), dice))
        before = path.read_bytes()
        target = path if kind == "dump.tar" else tmp_path
        done = shell("-s1", "--allow-damaged", f"--recovery={target}", script="flux jobs -a --json", cwd=tmp_path)
        if done.code:
            assert any(
                word in done.stderr for word in ("content.restore", "content.sqlite", "the KVS cannot be read")
            )
        else:
            assert isinstance(json.loads(done.stdout)["jobs"], list)
        assert path.read_bytes() == before
        path.unlink()
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
@pytest.mark.parametrize(
    ("damage", "names", "problem"),
    [
        (lambda data: data[:2048], "ab", "truncated"),
        (lambda data: data[:1024] + bytes(1024) + data[2048:], "a", "zeros"),
        (lambda data: data[:2048] + bytes(512) + data[2560:], "ab", "zeros"),
        (lambda data: bytes(1 << 19) + data, "", "zeros"),
        (lambda data: data + b"sha256 0123\n", "abc", ""),
    ],
)
def test_damage_between_members_is_reported(tmp_path, compress, damage, names, problem):
    data = compress(damage(archive_of(*((name, b"1", "") for name in "abc")).getvalue()))
    (tmp_path / "dump.tar").write_bytes(data)
    with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
        assert dump.kvs.ls() == list(names)
        assert [problem in line for line in dump.problems] == ([True] if problem else [])
    # `flux restore` accepts it, as in flux-core.
    assert restore_archive(io.BytesIO(data), lambda _: "sha1-" + "0" * 40).keys == len(names)


def test_a_dump_that_is_never_closed_leaves_nothing(tmp_path, monkeypatch):
    (tmp_path / "dump.tar").write_bytes(archive_of(("a", b"1", "")).getvalue())
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    kvs = pytest_flux.open_dump(tmp_path / "dump.tar").kvs
    assert kvs.get("a") == b"1"
    kvs._backing.close()
    del kvs
    assert os.listdir(tmp_path) == ["dump.tar"]
