"""The attributes of jobs and the lines of their summary, from records."""

from __future__ import annotations

import operator
import os
import sys
from datetime import timedelta
from itertools import product

import pytest

from pytest_flux import JobList
from pytest_flux.instance.history.summary import Summary
from pytest_flux.protocol.fluid import f58
from pytest_flux.system.limits import soft_limits
from tests.instance.history.fakes import DONE, STARTED, batch, exception, job, jobs_of, record

BIG = 1 << 24
SCRIPT = {"files.script": {"data": "#!/bin/sh\nsolver\n"}}


def lines_of(*jobs, full=False):
    return [line.strip() for line in JobList(jobs).summary(full=full).splitlines()]


@pytest.mark.parametrize(
    ("events", "seconds"),
    [
        (DONE, 2),
        ([*STARTED, exception("odd", 1), exception("cancel"), *DONE[2:]], 3),
        (STARTED, 896),
        ([], None),
        ([exception("cancel"), ("clean", {})], None),
    ],
)
def test_runtime_and_allocation(events, seconds):
    made = job(events=events)
    expected = (None, [], []) if seconds is None else (timedelta(seconds=seconds), [2, 5], ["n2", "n5"])
    assert (made.runtime, made.ranks, made.hosts) == expected


@pytest.mark.parametrize(
    ("counts", "pending", "running", "request_line"),
    [
        ({"tasks": 3, "gpus_per_task": 1}, (None, 3, 3), (2, 3, 3), "3 tasks, 3 cores, 3 GPUs"),
        ({"tasks": 1, "nodes": 1}, (1, 1, 0), (1, 1, 0), "1 node, 1 task, 1 core"),
        ({"tasks": 2, "nodes": 2, "exclusive": True}, (2, 2, 0), (2, 8, 2), "2 whole nodes, 2 tasks"),
        (
            {"tasks": 4, "nodes": 2, "exclusive": True, "gpus_per_task": 1},
            (2, 4, 4),
            (2, 4, 4),
            "2 whole nodes, 4 tasks, 4 cores, 4 GPUs",
        ),
    ],
)
def test_totals_before_and_after_the_allocation(counts, pending, running, request_line):
    jobs = [job(events=events, **counts) for events in ([], DONE)]
    assert [(each.nodes, each.cores, each.gpus) for each in jobs] == [pending, running]
    assert [lines_of(each)[2] for each in jobs] == [f"request: {request_line}"] * 2


@pytest.mark.parametrize(
    ("kind", "counts", "text"),
    [
        ("node", {"nodes": 2, "tasks": 2, "exclusive": True}, "6 tasks"),
        ("core", {"nodes": 2, "tasks": 2, "exclusive": True}, "tasks by resource"),
        ("core", {"tasks": 2}, "6 tasks"),
        ("node", {"tasks": 2}, "tasks by resource"),
    ],
)
def test_tasks_per_resource(kind, counts, text):
    assert text in lines_of(job(system={"shell.options.per-resource": {"type": kind, "count": 3}}, **counts))[2]


def test_attributes():
    update = ("jobspec-update", {"attributes.system.duration": 90})
    made = job(["/bin/a", "b"], [update, *DONE], system={"queue": "q", "bank": "lab", "cwd": "/w"}, env={"A": "1"})
    assert (made.name, made.time_limit, made.jobs, job().time_limit) == ("a", timedelta(seconds=90), [], None)
    assert made.jobspec["attributes"]["system"]["environment"] == made.env == {"A": "1"}
    assert lines_of(made)[1:] == [
        "command: /bin/a b",
        "request: 1 task, 1 core, queue q, bank lab, time limit 1.5m",
        "cwd: /w",
    ]
    assert len(lines_of(job(system={"cwd": os.getcwd()}))) == 3


def test_only_finished_jobs_are_remembered():
    records = {1: record(events=STARTED)}
    [made] = jobs_of(records)
    assert lines_of(made)[0] == "#1 true: active"
    records[1] = record()
    assert lines_of(made)[0] == "#1 true: COMPLETED"
    records.clear()
    assert (made.name, made.status) == ("true", "COMPLETED")


def test_dependencies():
    values = [("afterok", str(BIG)), ("afterany", "?"), ("begin-time", "3700"), ("singleton", "")]
    system = {"dependencies": [{"scheme": scheme, "value": value} for scheme, value in values]}
    first, second = jobs_of({BIG: record(), 2: record(system=system)})
    assert second.dependencies == [f"afterok:{f58(BIG)}", "afterany:?", "begin-time:3700", "singleton"]
    assert second.dependencies[0] == f"afterok:{BIG}"
    for other in (f"afterany:{BIG}", f"afterok:{BIG + 1}", "afterok:", "afterok:no-such-words", str(BIG)):
        assert second.dependencies[0] != other
    assert second.dependencies[2] != f"begin-time:{f58(3700)}"
    for dependency in second.dependencies:
        for compare, pair in product((operator.eq, operator.ne), [(dependency, first), (first, dependency)]):
            with pytest.raises(TypeError, match='a string such as f"afterok:'):
                compare(*pair)
    assert [each.job for each in second.dependencies] == [first, None, None, None]
    assert second.dependencies[1] != None  # noqa: E711 - a dependency without a job does not equal None
    assert lines_of(first, second)[-1] == "dependencies: afterok:#1, afterany, begin-time, singleton"
    assert lines_of(second)[-1] == "dependencies: afterok, afterany, begin-time, singleton"
    assert lines_of(second, full=True)[-1] == "dependencies: afterok:<job 2>, afterany:?, begin-time:+1h, singleton"


@pytest.mark.parametrize(
    ("events", "short", "full"),
    [
        ([*STARTED, ("finish", {"status": 3 << 8})], "FAILED, exit code 3", "FAILED, exit code 3"),
        ([*STARTED, exception("odd"), ("finish", {"status": 9})], "FAILED, exit code 137", "FAILED, exception odd"),
        ([*STARTED, exception("exec"), DONE[2]], "FAILED, exception exec", "FAILED, exception exec"),
        ([exception("alloc")], "FAILED", "FAILED, exception alloc"),
        ([*STARTED, exception("cancel"), ("finish", {"status": 15})], "CANCELED", "CANCELED"),
    ],
)
def test_outcomes(events, short, full):
    made = job(events=[*events, ("clean", {})])
    assert [lines_of(made, full=is_full)[0] for is_full in (False, True)] == [f"#1 true: {short}", f"#1 true: {full}"]


def test_ids_and_paths_are_masked(monkeypatch):
    words = [sys.executable, *(text for jobid in (BIG, 5) for text in (f58(jobid), f"f{f58(jobid)[1:]}", str(jobid)))]
    jobs = jobs_of({BIG: record(words), 5: record(["ls", "/a", "/"])})
    monkeypatch.chdir("/")
    assert lines_of(*jobs)[1].replace("'", "") == "command: python #1 #1 #1 #2 f6 5"
    assert lines_of(*jobs)[4] == "command: ls /a /"
    assert f58(5) in lines_of(jobs[0])[1]


def test_a_batch_job_and_its_inner_jobs():
    limits = {"shell.options.rlimit": {"core": 7, "stack": soft_limits()["stack"]}}
    system = {**SCRIPT, **limits, "cwd": "/w", "shell.options.mpi": "none", "shell.options.exit-timeout": "1m"}
    environ = {"A": "1", "B": "/missing/outer/x"}
    inner = record(
        system={**limits, "cwd": "/w", "shell.options.mpi": "none"}, env={**environ, "C": "/missing/inner"}
    )
    command = ["flux", "broker", "-Sa=1", "{{tmpdir}}/script", "x"]
    records = {1: batch({7: inner}, command=command, system=system, env=environ, tasks=2, cores_per_task=2)}
    jobs = JobList(jobs_of({**records, 2: batch(None)}))
    full = """
        #1 flux: COMPLETED
            script:
                #!/bin/sh
                solver
            arguments: x
            broker options: -Sa=1
            request: 4 cores
            cwd: /w
            slots: 2
            option exit-timeout: 1m
            option rlimit.core: 7
            env: A=1
            #1.1 true: COMPLETED
                command: true
                request: 1 task, 1 core
                option mpi: none
        #2 flux: COMPLETED
            command: flux broker
            request: 1 core
            inner jobs: not archived
    """
    assert jobs.summary(full=True) == full
    only_full = ("broker options", "slots", "option", "env")
    assert jobs.summary() == "\n".join(line for line in full.split("\n") if not line.strip().startswith(only_full))
    bare = job(["flux", "broker", "{{tmpdir}}/script"], system=SCRIPT, gpus_per_task=1)
    assert lines_of(bare, full=True)[4:] == ["request: 1 core, 1 GPU", "slots: 1"]


def test_the_full_summary_keeps_small_differences(tmp_path_factory):
    first, second = tmp_path_factory.mktemp("in"), tmp_path_factory.mktemp("out")
    system = {"files.script": {"data": "a \\ \n\n  b\t\r\n\r\n"}, "number": 1, "text": "1"}
    made = job(["flux", "broker", "{{tmpdir}}/script", f"{first}/x", f"{second}/x", f"{first}/y"], system=system)
    assert lines_of(made, full=True)[2:] == [
        *(r"a \\x20", "", r"b\t\r", r"\r"),
        "arguments: <tmp>/x <tmp2>/x <tmp>/y",
        "request: 1 core",
        "attribute number: 1",
        'attribute text: "1"',
    ]
    assert lines_of(made)[2:7] == ["a \\", "", "b", "", "arguments: <tmp>/x <tmp>/x <tmp>/y"]


def test_options():
    system = {
        "constraints": {"properties": ["ssd"]},
        "shell.options": {"output.stdout": {"type": "file", "path": "o"}, "per-resource": {"type": "core"}, "e": {}},
        "files": {"script": {"data": ""}, "blob": {"data": "AAAA", "encoding": "base64"}},
        "exec.test.run_duration": "1s",
        "job.name": "x",
    }
    made = job(system=system, submit={"urgency": 0, "flags": 6}, cores_per_task=2)
    assert lines_of(made, full=True)[3:] == [
        "urgency: 0",
        "flags: debug, waitable",
        'requires: {"properties": ["ssd"]}',
        "option e: {}",
        "option output.stdout.path: o",
        "option per-resource.type: core",
        "attribute exec.test.run_duration: 1s",
        "file blob: binary, SHA-256 63c1dd951ffe",
        'file script: ""',
    ]


def test_differences_are_shown_below_the_heading_of_their_job():
    summary = Summary("#1 a\n  x\n  y\n  z\n#2 b\n  x\n#3 c\n  x\n")
    expected = "#1 a\n  X\n  y\n  Z\n#2 B\n  x\n#3 c\n"
    assert summary.difference(expected) == [
        " #1 a",
        "-  X",
        "+  x",
        "-  Z",
        "-#2 B",
        "+  z",
        "+#2 b",
        " #3 c",
        "+  x",
    ]
    assert summary.difference(summary.replace("#2 b", "#2 B")) == ["-#2 B", "+#2 b"]
    assert Summary("a\n").difference("b") == ["-b", "+a"]
    assert (summary == 1, summary != summary[:-1]) == (False, False)
