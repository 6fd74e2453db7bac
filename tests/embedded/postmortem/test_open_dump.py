"""`open_dump`: jobs, events, output and KVS, without a broker."""

from __future__ import annotations

import base64
import errno
import json
import os
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import cramjam
import pytest

import pytest_flux
from pytest_flux.embedded.postmortem import Dump
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import kvs_key

DATA = Path(__file__).parents[2] / "conformance" / "data"
RECORDED = DATA / "flux-0.88.0"
JOBS = sorted(path.name for path in (RECORDED / "job").iterdir())


@pytest.fixture(scope="module", params=["archive", "statedir", "LZ4 archive"])
def dump(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dump]:
    """What flux-core has written."""
    path = RECORDED / "dump.tar"
    if request.param == "LZ4 archive":
        path = tmp_path_factory.mktemp("archive") / "dump.tar.lz4"
        path.write_bytes(bytes(cramjam.lz4.compress((RECORDED / "dump.tar").read_bytes())))
    elif request.param == "statedir":
        path = tmp_path_factory.mktemp("state")
        shutil.copy(RECORDED / "content.sqlite", path)
    with pytest_flux.open_dump(path) as dump:
        yield dump
        assert dump.problems == []


@pytest.mark.parametrize("damage", ["size = size + 1", "size = -1, object = X'00'"])
def test_a_damaged_value_is_called_damaged(tmp_path: Path, damage: str) -> None:
    shutil.copy(RECORDED / "content.sqlite", tmp_path)
    with pytest_flux.open_dump(tmp_path) as dump:
        job = next(job for job in dump.jobs() if job.stdout)
        key = kvs_key(job.id, "guest.output")
        digest = decode_blobref(dump.kvs.get_treeobj(key)["data"][-1])
    with closing(sqlite3.connect(tmp_path / "content.sqlite")) as database, database:
        database.execute(f"UPDATE objects SET {damage} WHERE hash = CAST(? AS TEXT)", (digest,))
    with pytest_flux.open_dump(tmp_path) as dump:
        with pytest.raises(FluxError, match=f"blob sha1-{digest.hex()} is damaged") as error:
            dump.kvs.get(key)
        assert error.value.errnum == errno.ENOENT
        with pytest.raises(ProtocolError, match="is damaged"):
            dump.job(job.id).output()


def test_jobs(dump: Dump) -> None:
    def show(value: object) -> str:
        return "" if value is None else str(value)

    lines = [
        f"{job.f58} {job.id} {job.name} {job.ntasks} {job.nnodes} {job.status} {show(job.returncode)} "
        f"{job.exception[0] if job.exception else ''}"
        for job in dump.jobs()
    ]
    assert lines == (RECORDED / "jobs.txt").read_text().splitlines()


@pytest.mark.parametrize("name", JOBS)
def test_output_and_events(dump: Dump, name: str) -> None:
    recorded = RECORDED / "job" / name
    job = dump.job(int(name))
    assert job.stdout == (recorded / "stdout").read_bytes()
    assert job.stderr == b"".join(
        line
        for line in (recorded / "stderr").read_bytes().splitlines(True)
        if b"flux-job" not in line[:9] and b"job.exc" not in line
    )
    assert job.events == [json.loads(line) for line in (recorded / "eventlog").read_text().strip().splitlines()]
    assert job.log()[-1]["name"] == "done"
    assert dump.job(job.f58) is job
    assert job.R is not None
    assert job.jobspec["tasks"]


def test_values(dump: Dump) -> None:
    for line in (DATA / "kvs-values.txt").read_text().splitlines():
        key, _, text = line.partition(" ")
        assert dump.kvs.get(key) == base64.b64decode(text)
        assert key in dump.kvs
    assert dump.kvs.readlink("d.link") == "a.small"
    assert dump.kvs.get_json("a.json") == {"x": [1, 2, {"y": None}]}
    assert dump.kvs.get_treeobj("a.small") == {"data": "MQ==", "type": "val", "ver": 1}
    assert dump.kvs.list("a") == ["json", "small", "str"]
    assert {"a.small", "deep.x.y.z.w", "d.link"} <= set(dump.kvs.keys())


@pytest.mark.parametrize(("key", "errnum"), [("none", errno.ENOENT), ("a", errno.EISDIR), ("a.b.c", errno.ENOENT)])
def test_no_such_value(dump: Dump, key: str, errnum: int) -> None:
    with pytest.raises(FluxError) as raised:
        dump.kvs.get(key)
    assert raised.value.errnum == errnum


def test_no_such_job(dump: Dump) -> None:
    with pytest.raises(KeyError, match="no job"):
        dump.job(1)


def test_nothing_is_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with pytest_flux.open_dump(RECORDED / "dump.tar"):
        assert len(os.listdir(tmp_path)) == 1
    assert os.listdir(tmp_path) == []
    for bad in (Path(__file__), tmp_path):
        with pytest.raises((ProtocolError, OSError)):
            pytest_flux.open_dump(bad)
    assert os.listdir(tmp_path) == []


def test_part_of_an_archive(tmp_path: Path) -> None:
    path = tmp_path / "dump.tar"
    path.write_bytes((RECORDED / "dump.tar").read_bytes()[:40000])
    with pytest_flux.open_dump(path) as dump:
        assert dump.problems[0].startswith("the archive is truncated: after ")
        assert dump.kvs.get("a.small") == b"1"
        assert len(dump.jobs()) < len(JOBS)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["guest.output", "guest"])
def test_lost_output_is_not_empty_output(tmp_path: Path, name: str) -> None:
    with pytest_flux.start(broker="embedded", statedir=tmp_path) as flux:
        job = flux.submit(["seq", "2000"])
        job.check()
    with pytest_flux.open_dump(tmp_path) as dump:
        assert dump.job(job.id).stdout.endswith(b"2000\n")
        digest = decode_blobref(dump.kvs.get_treeobj(kvs_key(job.id, name))["data"][-1])
    with closing(sqlite3.connect(tmp_path / "content.sqlite")) as database, database:
        assert database.execute("DELETE FROM objects WHERE hex(hash) = ?", (digest.hex().upper(),)).rowcount == 1
    with pytest_flux.open_dump(tmp_path) as dump, pytest.raises(ProtocolError, match=r"guest\.output: .*missing"):
        dump.job(job.id).output()


def test_a_dump_of_zeros_has_a_problem(tmp_path: Path) -> None:
    (tmp_path / "dump.tar").write_bytes(bytes(1 << 16))
    with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
        assert dump.problems == [f"{tmp_path}/dump.tar: the archive is empty"]
