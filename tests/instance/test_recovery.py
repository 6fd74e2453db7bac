"""Mistakes around ``recovery=`` and restarts."""

from __future__ import annotations

import gzip
import os
import shutil
import subprocess
from compression import zstd
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.protocol import release_policy
from pytest_flux.storage.dump_archive import may_be_archive
from tests.findings.support import avoids, produces, recorded

DUMP = (Path(__file__).parent.parent / "conformance" / "data" / "flux-0.88.0" / "dump.tar").read_bytes()
POINTER = b"version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n"
CONTENTS = {
    "text": (POINTER, False),
    "long text": (b"mustard\n" * 1000, False),
    "compressed text": (gzip.compress(POINTER), False),
    "tar": (DUMP, True),
    "truncated tar": (DUMP[:300], True),
    "damaged first header": (b"x" * 512 + DUMP[512:], True),
    "truncated gzip": (gzip.compress(DUMP)[:20], True),
    "zip": (b"PK\x03\x04...", True),
}


@pytest.mark.parametrize("kind", CONTENTS)
def test_signatures(tmp_path, kind):
    content, is_archive = CONTENTS[kind]
    (tmp_path / "dump").write_bytes(content)
    assert may_be_archive(str(tmp_path / "dump")) == is_archive


def test_a_file_that_is_no_archive(engine, tmp_path):
    (dump := tmp_path / "dump.tar").write_bytes(POINTER)
    with pytest.raises(pytest_flux.InstanceError, match=r"recovery='.*dump\.tar' is not an archive"):
        pytest_flux.start(broker=engine, recovery=dump).stop()


def damage_reported(**settings):
    """The state is rejected by default. Return the notices with which it opens on request."""
    with pytest.raises(pytest_flux.InstanceError, match=r"may be missing from .*allow_damaged=True"):
        pytest_flux.start(**settings).kill()
    return notices(allow_damaged=True, **settings)


def notices(**settings):
    with recorded() as found:
        flux = pytest_flux.start(**settings)
        try:
            assert flux.getattr("size") == "1"
        finally:
            flux.kill()
    return [each.fact for each in found if each.code == "state-damaged"]


@produces("state-damaged")
@pytest.mark.parametrize("length", [0, len(DUMP) // 2 + 77])
def test_a_truncated_archive_opens_only_on_request(engine, tmp_path, length):
    (dump := tmp_path / "dump.tar").write_bytes(DUMP[:length])
    [fact] = damage_reported(broker=engine, recovery=dump)
    assert fact.startswith(f"jobs and keys may be missing from {dump}: the archive is ")


@pytest.mark.slow
@pytest.mark.system_flux
@pytest.mark.since(release_policy.FULLY_TESTED)
@pytest.mark.parametrize("compressor", ["pzstd", "lz4 -l"])
def test_formats_that_only_flux_reads(system_flux, tmp_path, compressor):
    if not shutil.which(compressor.split()[0]):
        pytest.skip(f"no {compressor.split()[0]} on PATH")
    with pytest_flux.start(broker="embedded") as flux:
        # Data that cannot be compressed leaves the tar header legible.
        flux.kvs.put("blob", os.urandom(700_000))
        flux.dump(tmp_path / "dump.tar")
    subprocess.run(f"{compressor} -c <dump.tar >packed", shell=True, cwd=tmp_path, check=True)
    assert notices(broker=system_flux, recovery=tmp_path / "packed") == []
    os.truncate(tmp_path / "packed", 350_000)
    [fact] = damage_reported(broker=system_flux, recovery=tmp_path / "packed")
    assert "Flux has not restored it" in fact


@pytest.mark.slow
def test_a_dump_that_is_compressed_with_zstd(engine, tmp_path):
    with pytest_flux.start(broker="embedded") as flux:
        flux.kvs.put_json("answer", 42)
        flux.dump(tmp_path / "dump.tar")
    (packed := tmp_path / "dump.tar.zst").write_bytes(zstd.compress((tmp_path / "dump.tar").read_bytes()))
    with pytest_flux.start(broker=engine, recovery=packed) as flux:
        assert flux.kvs.get_json("answer") == 42


def test_a_restart_from_an_empty_archive(tmp_path):
    (dump := tmp_path / "dump.tar").touch()
    assert damage_reported(broker="embedded", attrs={"content.restore": str(dump)})


@pytest.mark.parametrize("setting", ["recovery", "statedir"])
def test_an_empty_database_opens_only_on_request(engine, tmp_path, setting):
    (database := tmp_path / "content.sqlite").touch()
    expected = f"jobs and keys may be missing from {database}: the database is empty"
    assert damage_reported(broker=engine, **{setting: tmp_path}) == [expected]


def test_the_automatic_archive_is_examined(tmp_path):
    (tmp_path / "dump").mkdir()
    (tmp_path / "dump" / "RESTORE").touch()
    assert damage_reported(broker="embedded", statedir=tmp_path, attrs={"content.restore": "auto"})


@pytest.mark.slow
def test_a_dump_without_keys_opens(engine, tmp_path):
    with pytest_flux.start(broker=engine, personality="kvs") as flux:
        for key in flux.kvs.ls():
            flux.kvs.unlink(key)
        flux.run(["flux", "dump", tmp_path / "dump.tar"], check=True)
    [fact] = notices(broker=engine, recovery=tmp_path / "dump.tar")
    assert fact.endswith("has no keys")


@avoids("state-damaged")
@pytest.mark.slow
def test_intact_state_gets_no_notice(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path / "state") as flux:
        flux.dump(tmp_path / "dump.tgz")
    for name in ("state", "dump.tgz"):
        assert notices(broker=engine, recovery=tmp_path / name) == []


@pytest.mark.slow
def test_a_wait_in_a_recovered_instance_leads_to_a_restart(engine, tmp_path):
    with pytest_flux.start(broker=engine, statedir=tmp_path / "state") as flux:
        flux.dump(tmp_path / "dump.tar")
        flux.stop_queue()
        job = flux.submit(["true"])
        assert "statedir" not in job.story()
        job.cancel()
    with pytest_flux.start(broker=engine, recovery=tmp_path / "state") as flux:
        job = flux.submit(["true"])
        job.wait("SCHED")
        with pytest.raises(pytest_flux.JobTimeout, match=r"recovered instance runs no jobs.*statedir="):
            job.check(timeout=0.5)
    # The remedy for a dump works.
    with pytest_flux.start(broker=engine, attrs={"content.restore": str(tmp_path / "dump.tar")}) as flux:
        flux.submit(["true"]).check()
