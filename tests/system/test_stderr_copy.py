"""Which part of an appended file is older than the job."""

import os

import pytest

from pytest_flux.feature_support.stderr_copy import StderrCopy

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
    assert copy.read_offset(str(log)) == offset


def test_a_fifo_is_not_opened(tmp_path):
    fifo, copy = str(tmp_path / "fifo"), StderrCopy(str(tmp_path), [1])
    os.mkfifo(fifo)
    copy.record_offset(fifo)
    assert copy.read_offset(fifo) == 0
