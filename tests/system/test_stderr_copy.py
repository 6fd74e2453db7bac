"""Which part of an appended file is older than the job."""

import os
import subprocess
import sys

import pytest

from pytest_flux.embedded.stderr_copy import StderrCopy

OLD = "earlier\n" * 100_000


@pytest.mark.parametrize(
    ("new", "offset"),
    [(None, len(OLD)), (OLD + "new", len(OLD)), ("new", 0), (OLD, 0), (f"E{OLD[1:]}new", 0), (f"{OLD[:-1]}new", 0)],
    ids=["untouched", "appended", "shorter", "rewritten", "other start", "other end"],
)
def test_only_intact_content_is_skipped(tmp_path, new, offset):
    log, copy = tmp_path / "log", StderrCopy(str(tmp_path), [1])
    log.write_text(OLD)
    os.utime(log, (0, 0))
    copy.record_offset(str(log))
    if new is not None:
        log.write_text(new)
    copy.record_end()
    assert copy.read_offset(str(log)) == offset


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows that a file has been emptied")
@pytest.mark.parametrize(
    ("command", "offset"),
    [("touch log", 4), ("touch -m log", 4), ("echo old >log", 0), ("cp log new; mv new log", 0), (": >log", 0)],
)
def test_a_touched_file_differs_from_a_rewritten_one(tmp_path, command, offset):
    log, copy = tmp_path / "log", StderrCopy(str(tmp_path), [1])
    log.write_text("old\n")
    os.utime(log, (0, 0))
    copy.record_offset(str(log))
    assert (log.read_text(), log.stat().st_mtime) == ("old\n", 0)
    subprocess.run(["sh", "-c", command], cwd=tmp_path, check=True)
    copy.record_end()
    assert copy.read_offset(str(log)) == offset


def test_a_fifo_is_not_opened(tmp_path):
    fifo, copy = str(tmp_path / "fifo"), StderrCopy(str(tmp_path), [1])
    os.mkfifo(fifo)
    copy.record_offset(fifo)
    assert copy.read_offset(fifo) == 0
