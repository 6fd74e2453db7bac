"""Traces: Standard Workload Format, sacct, and Flux's own lists."""

from __future__ import annotations

import io
import json
from datetime import UTC
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytest_flux.embedded.traces.formats import TraceJob, guess_format, parse_trace
from pytest_flux.protocol.errors import ProtocolError

SWF = """\
; Version: 2.2
; MaxNodes: 128

  1     10   5  100   8  -1 -1   16  3600 -1 1 7 1 -1 1 -1 -1 -1
  2     20  -1    0   8  -1 -1    8  3600 -1 5 7 1 -1 1 -1 -1 -1
  3     30   0   60   4  -1 -1   -1    -1 -1 1 -1 1 -1 1 -1 -1 -1
"""
SACCT = """\
JobID|User|Partition|Submit|Elapsed|Timelimit|NCPUS|NNodes|State
17|ada|long|2024-02-01T10:00:00|1-02:03:04|UNLIMITED|96|2|COMPLETED
17.batch|ada||2024-02-01T10:00:00|1-02:03:04||48|1|COMPLETED
18|bob||2024-02-01T10:00:30|00:10:00|30:00|4|1|TIMEOUT
19|bob||2024-02-01T10:00:31|00:00:00|30:00|0|0|CANCELLED
"""
FLUX = """\
{"jobs": [{"id": 5, "t_submit": 3.5, "t_run": 4.0, "t_cleanup": 9.0, "ncores": 6, "nnodes": 2, "username": "eve"}]}
"""


def test_standard_workload_format() -> None:
    assert list(parse_trace(SWF.splitlines(), "swf")) == [
        TraceJob("1", 10.0, 100.0, 16, 3600.0, "7", queue="1"),
        TraceJob("3", 30.0, 60.0, 4, 60.0, "", queue="1"),
    ]


def test_sacct() -> None:
    begin = 1706781600.0
    assert list(parse_trace(SACCT.splitlines(keepends=True), "sacct", UTC)) == [
        TraceJob("17", begin, 93784.0, 96, 0.0, "ada", 2, queue="long"),
        TraceJob("18", begin + 30, 600.0, 4, 1800.0, "bob", 1),
    ]
    raw = "JobID|Submit|ElapsedRaw|TimelimitRaw|NCPUS\n1|2024-02-01T10:00:00|60|2|1\n"
    assert list(parse_trace(raw.splitlines(), "sacct", UTC)) == [TraceJob("1", begin, 60.0, 1, 120.0)]


@pytest.mark.parametrize("delimiter", [",", ";", "\t"])
def test_delimiters_of_sacct(delimiter: str) -> None:
    lines = SACCT.replace("|", delimiter).splitlines(keepends=True)
    assert guess_format(lines[0]) == "sacct"
    assert list(parse_trace(lines, "sacct")) == list(parse_trace(SACCT.splitlines(keepends=True), "sacct"))


@pytest.mark.parametrize("delimiter", ["|", ",", ";"])
def test_sacct_array_tasks_become_jobs_unless_they_are_pending(delimiter: str) -> None:
    lines = """\
JobID|Submit|Elapsed|NCPUS|State
7_1|2024-02-01T10:00:00|00:01:00|2|COMPLETED
7_1.batch|2024-02-01T10:00:00|00:01:00|2|COMPLETED
7_10|2024-02-01T10:00:00|00:02:00|2|TIMEOUT
7_[2,4-9%2]|2024-02-01T10:00:00|00:00:00|2|PENDING
8|2024-02-01T10:00:01|00:01:00|1|COMPLETED
"""
    jobs = list(parse_trace(lines.replace("|", delimiter).splitlines(), "sacct"))
    assert [(job.name, job.runtime) for job in jobs] == [("7_1", 60.0), ("7_10", 120.0), ("8", 60.0)]


def test_blank_lines_of_sacct() -> None:
    lines = ["", "Submit|Elapsed|NCPUS|JobID", "", "1|1:00|2|17", ""]
    assert list(parse_trace(lines, "sacct")) == [TraceJob("17", 1.0, 60.0, 2, 60.0)]


@pytest.mark.parametrize(
    ("columns", "values", "processors", "nodes"),
    [
        ("AllocCPUS|AllocNodes", "96|2", 96, 2),
        ("AllocCPUS|ReqNodes", "96|2", 96, 2),
        ("NCPUS|AllocNodes", "4096|2K", 4096, 2048),
        ("NCPUS|AllocNodes|ReqNodes", "4096|1.50K|1", 4096, 1536),
        ("NCPUS|NNodes|AllocNodes", "8||4", 8, 4),
        ("AllocCPUS|ReqCPUS", "96|4", 4, 0),
        ("AllocCPUS|ReqCPUS", "96|0", 96, 0),
    ],
)
def test_processors_and_nodes_of_sacct(columns: str, values: str, processors: int, nodes: int) -> None:
    (job,) = parse_trace([f"JobID|Submit|Elapsed|{columns}", f"1|0|1:00|{values}"], "sacct")
    assert (job.processors, job.nodes) == (processors, nodes)


def test_missing_columns_and_other_spellings_are_accepted() -> None:
    assert list(parse_trace(["7\t0 -1 60 4", "8 5 -1 60 -1 -1 -1 2"], "swf")) == [
        TraceJob("7", 0.0, 60.0, 4, 60.0),
        TraceJob("8", 5.0, 60.0, 2, 60.0),
    ]
    sacct = """\
JobID|Submit|ElapsedRaw|TimelimitRaw|AllocCPUS|State|
1_7|1706781600|60|UNLIMITED|4|COMPLETED|
2|Unknown|0|Partition_Limit|0|PENDING|
3+0|2024-02-01T10:00:01|60|Partition_Limit|2|CANCELLED by 0|
"""
    begin = 1706781600.0
    assert list(parse_trace(sacct.splitlines(), "sacct", UTC)) == [
        TraceJob("1_7", begin, 60.0, 4),
        TraceJob("3+0", begin + 1, 60.0, 2, 60.0),
    ]


def test_zero_runtime_becomes_a_microsecond_and_partial_records_are_skipped() -> None:
    """Traces round runtimes to seconds. SWF has an extra line for each part of a job that was swapped out."""
    lines = ["1 0 -1 0 4 -1 -1 4 9 -1 1", "2 0 -1 0 4 -1 -1 4 9 -1 5", "3 -1 -1 5 4 -1 -1 4 9 -1 1"]
    lines += ["4 1 -1 5 4 -1 -1 4 9 -1 1", "4 1 -1 2 4 -1 -1 4 9 -1 2", "4 3 -1 3 4 -1 -1 4 9 -1 3"]
    assert [(job.name, job.runtime) for job in parse_trace(lines, "swf")] == [("1", 1e-6), ("4", 5.0)]
    sacct = ["JobID|Submit|ElapsedRaw|NCPUS|State", "1|1706781600|0|4|COMPLETED", "2|1706781600|0|4|CANCELLED by 0"]
    assert [(job.name, job.runtime) for job in parse_trace(sacct, "sacct")] == [("1", 1e-6)]


def test_a_name_with_the_mark_between_columns() -> None:
    header, row = "JobID|Submit|JobName|NCPUS|ElapsedRaw", "1|1706781600|a|8|4|600"
    assert [(job.processors, job.runtime) for job in parse_trace([header, row], "sacct")] == [(4, 600.0)]
    with pytest.raises(ProtocolError, match="line 2 of sacct has 6 columns, but the header has 5"):
        list(parse_trace([header.replace("JobName", "Account"), row], "sacct"))


def test_a_list_of_flux_has_the_newest_job_first() -> None:
    jobs = [
        {"id": number, "t_submit": 1.0, "t_run": 2.0, "t_cleanup": 3.0, "ncores": number, "duration": 0.0}
        for number in (3, 2, 1)
    ]
    for text in (json.dumps({"jobs": jobs}), json.dumps({"jobs": jobs}, indent=4), json.dumps(jobs)):
        assert [job.name for job in parse_trace(io.StringIO(text), "flux")] == ["1", "2", "3"]


def test_a_list_of_flux() -> None:
    assert list(parse_trace([FLUX], "flux")) == [TraceJob("5", 3.5, 5.0, 6, 0.0, "eve", 2)]
    lines = [
        '{"id": 6, "t_submit": 1, "t_run": 2, "t_cleanup": 3, "ntasks": 2, "userid": 9}',
        '{"id": 7, "t_submit": 1}',
    ]
    assert list(parse_trace(lines, "flux")) == [TraceJob("6", 1.0, 1.0, 2, 0.0, "9")]


@pytest.mark.parametrize(("text", "kind"), [(SWF, "swf"), (SACCT, "sacct"), (FLUX, "flux"), ("1 2 3", "swf")])
def test_the_format_is_guessed_from_the_first_line(text: str, kind: str) -> None:
    assert guess_format(text.splitlines()[0]) == kind


@pytest.mark.parametrize(
    ("text", "kind", "reason"),
    [
        ("1 2 3", "swf", "line 1: expected 18 numbers"),
        ("1 2 3 x 5 6 7 8 9", "swf", r"line 1: the run time \(column 4\) is 'x': expected a number"),
        ("1 2 3 4 5 6 7 8 9 10 1e999", "swf", r"line 1: the status \(column 11\) is '1e999'"),
        ("1 2 3 4 inf 6 7 8 9", "swf", "line 1"),
        ("1 2 3 4 nan 6 7 8 9", "swf", "line 1"),
        ("JobID|Submit|Elapsed", "sacct", "no column NCPUS"),
        ("JobID|Submit|NCPUS", "sacct", "no column Elapsed"),
        ("JobID|Submit|NCPUS|Elapsed\n1|yesterday|1|10:00", "sacct", "line 2 of sacct is malformed"),
        ("JobID|Submit|NCPUS|Elapsed\n1|1|1K2|10:00", "sacct", "line 2 of sacct is malformed: NCPUS is '1K2'"),
        ("JobID|Submit|NCPUS|Elapsed\n\n1|1|1|10:xx", "sacct", "line 3 of sacct is malformed: Elapsed is '10:xx'"),
        (
            "JobID|JobName|Submit|NCPUS|Elapsed\n1|a\nb|1|1|9",
            "sacct",
            "line 2 of sacct has 2 columns, but the header has 5",
        ),
        (
            "JobID|Submit|NCPUS|Elapsed\n1|1|1|9\n2|1|1",
            "sacct",
            "line 3 of sacct has 3 columns, but the header has 4",
        ),
        ('{"foo": 1}', "flux", "line 1: not a Flux job"),
        ('{"t_run": 1, "t_cleanup": 2}', "flux", "line 1: not a Flux job"),
        ("[1]", "flux", "line 1: not a Flux job"),
        ("       JobID    JobName\n------- --------", "sacct", "export with --parsable2"),
        ('{"jobs": [{"job_id": 7}]}', "flux", "for Slurm, export with sacct --parsable2"),
        ("", "pbs", "valid values: swf, owf, sacct, flux"),
    ],
)
def test_malformed_traces(text: str, kind: str, reason: str) -> None:
    with pytest.raises(ProtocolError, match=reason):
        list(parse_trace(text.splitlines(), kind))


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"submit": float("nan")}, "submit is nan"),
        ({"submit": float("-inf")}, "submit is -inf"),
        ({"runtime": 0.0}, "runtime is 0"),
        ({"runtime": 1e300}, "runtime is 1e"),
        ({"limit": float("inf")}, "limit is inf"),
        ({"processors": 0}, "processors is 0"),
        ({"processors": 10**30}, "processors is 1e"),
    ],
)
def test_jobs_that_cannot_be_replayed(changes: dict[str, Any], field: str) -> None:
    good = TraceJob("17", -3.0, 0.5, 1)
    good.check()
    with pytest.raises(ProtocolError, match=f"job 17 of the trace: {field}"):
        good._replace(**changes).check()


def test_an_unfit_job_says_where_it_is() -> None:
    good, bad = parse_trace(["1 0 -1 60 4", "2 5 -1 60 4 -1 -1 4 99999999999"], "swf")
    good.check()
    with pytest.raises(ProtocolError, match="line 2: job 2 of the trace: limit is 1e"):
        bad.check()


@pytest.mark.slow
@given(st.lists(st.lists(st.sampled_from(["-1", "0", "7", "1e400", "nan", "x", "9" * 400, ";"]), max_size=20)))
def test_arbitrary_swf_lines_raise_only_protocol_error(lines: list[list[str]]) -> None:
    try:
        for job in parse_trace((" ".join(words) for words in lines), "swf"):
            job.check()
    except ProtocolError:
        pass
