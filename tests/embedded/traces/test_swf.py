"""Preempted jobs in Standard Workload Format, and OAR's format."""

import pytest

from pytest_flux.embedded.traces.files import read_trace
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.swf import parse_swf
from pytest_flux.protocol.errors import ProtocolError

PARTS = ["1 0 0 100 4 -1 -1 4 400 -1 2", "1 -1 50 30 4 -1 -1 4 400 -1 3"]
OTHER = "2 10 0 7 4 -1 -1 4 400 -1 1"


@pytest.mark.parametrize(
    "lines",
    [
        ["; Preemption: Yes", *PARTS, OTHER],
        [*PARTS, OTHER],
        ["; Preemption: Double", "1 0 0 130 4 -1 -1 4 400 -1 1", PARTS[0], OTHER, PARTS[1]],
    ],
)
def test_a_preempted_job_is_replayed_once(lines):
    assert [(job.name, job.submit, job.runtime) for job in parse_swf(lines)] == [("1", 0, 130), ("2", 10, 7)]


def test_scattered_parts_are_rejected():
    with pytest.raises(ProtocolError, match="line 3: this part of job 1 has no submit time"):
        list(parse_swf([PARTS[0], OTHER, PARTS[1]]))


@pytest.mark.parametrize(("name", "header"), [("jobs.owf", ""), ("jobs", "; OAR trace workload file\n;\n")])
def test_oar(tmp_path, name, header):
    path = tmp_path / name
    path.write_text(header + "5 10 100 160 7200 8 0 1 3 1 2 1 5 0 0 0\n6 20 -999 -999 7200 0 0 0 3 1 2 1 6 0 0 0\n")
    assert read_trace(path) == [TraceJob("5", 10, 60, 8, 7200, "3", queue="2")]
    if header:
        with pytest.raises(ProtocolError, match="line 1: this is an OAR trace, not SWF"):
            read_trace(path, "swf")
