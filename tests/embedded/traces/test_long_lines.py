"""A line of a trace is bounded before it is read or split."""

import json

import pytest

from pytest_flux.embedded.traces import files
from pytest_flux.embedded.traces.formats import FORMATS
from pytest_flux.protocol.errors import ProtocolError


@pytest.mark.parametrize("kind", [None, *FORMATS])
def test_an_endless_line(kind):
    with pytest.raises(ProtocolError, match=r"^/dev/zero: line 1 exceeds the limit of 4194304 characters"):
        files.read_trace("/dev/zero", kind)


def test_a_long_line_after_valid_jobs(tmp_path):
    (tmp_path / "trace").write_text("1 0 0 10 1\n" * 60 + "1 " * files.MAX_TRACE_LINE)
    with pytest.raises(ProtocolError, match="line 61 exceeds the limit"):
        files.read_trace(tmp_path / "trace")


def test_a_list_of_flux_jobs_has_a_limit_of_its_own(tmp_path, monkeypatch):
    jobs = [{"id": number, "t_submit": 1, "t_run": 2, "t_cleanup": 3, "name": "x" * 50_000} for number in range(100)]
    (tmp_path / "trace").write_text(json.dumps({"jobs": jobs}))
    assert len(files.read_trace(tmp_path / "trace")) == 100
    monkeypatch.setattr(files, "MAX_TRACE_JOB_LIST", 4_500_000)
    with pytest.raises(ProtocolError, match="line 1 exceeds the limit of 4500000"):
        files.read_trace(tmp_path / "trace")
