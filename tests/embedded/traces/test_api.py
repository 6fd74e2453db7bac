"""Traces, replayed on clusters that do not exist."""

from __future__ import annotations

import csv
import gzip
import io
import signal
import subprocess
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.commands.jobs.replay import _bank
from pytest_flux.embedded.traces.files import read_trace
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.on_instance import replay_on
from pytest_flux.embedded.traces.options import ReplayOptions
from pytest_flux.protocol.errors import FluxError, ProtocolError

# Submitted, runtime, processors, limit: a wide job behind a long one, and a short and a long narrow one behind both.
JOBS = [
    TraceJob("a", 100.0, 10.0, 6, 10.0, "1"),
    TraceJob("b", 100.0, 20.0, 2, 20.0, "1"),
    TraceJob("c", 101.0, 10.0, 8, 10.0, "2"),
    TraceJob("d", 102.0, 8.0, 2, 8.0, "2"),
    TraceJob("e", 103.0, 100.0, 2, 100.0, "2"),
    TraceJob("f", 103.0, 1.0, 99, 1.0, "2"),
]


def swf(jobs: list[TraceJob]) -> str:
    return "; Version: 2.2\n" + "".join(
        f"{number} {job.submit:.0f} -1 {job.runtime:.0f} {job.processors} -1 -1 {job.processors} {job.limit:.0f}"
        f" -1 1 {job.user} -1 -1 -1 -1 -1 -1\n"
        for number, job in enumerate(jobs, 1)
    )


@pytest.mark.parametrize(
    ("policy", "starts"),
    [("fcfs", [0, 0, 20, 30, 30]), ("easy", [0, 0, 20, 10, 30]), ("conservative", [0, 0, 20, 10, 30])],
)
def test_policies(policy: str, starts: list[float]) -> None:
    result = pytest_flux.replay(JOBS, nodes=8, policy=policy)
    assert [job.start for job in result.jobs] == starts
    assert result.refused == ["f"]
    assert [job.wait for job in result.jobs][:3] == [0, 0, 19]


@pytest.mark.slow
def test_a_job_far_back_in_the_queue_is_backfilled_unless_depth_is_limited() -> None:
    long, short = TraceJob("long", 0.0, 1000.0, 1, 1000.0), TraceJob("short", 0.0, 10.0, 1, 10.0)
    wide = [TraceJob(f"wide{number}", 0.0, 10.0, 2, 10.0 + number) for number in range(200)]
    jobs = [long, *wide, short]
    assert pytest_flux.replay(jobs, nodes=2).jobs[-1].start == 0.0
    assert pytest_flux.replay(jobs, nodes=2, depth="unlimited").jobs[-1].start == 0.0
    assert pytest_flux.replay(jobs, nodes=2, depth=20).jobs[-1].start == 3000.0


def test_results(tmp_path: Path) -> None:
    path = tmp_path / "trace.swf.gz"
    path.write_bytes(gzip.compress(b"\xef\xbb\xbf" + swf(JOBS).replace("\n", "\r\n").encode()))
    result = pytest_flux.replay(path, nodes=4, cores=2, spacing=2.0, count=3)
    assert [(job.name, job.submit, job.start, job.end) for job in result.jobs] == [
        ("1", 0, 0, 10),
        ("2", 0, 0, 20),
        ("3", 2, 20, 30),
    ]
    assert result.summary() == {
        "jobs": 3,
        "refused": 0,
        "makespan": 30.0,
        "wait": 6.0,
        "turnaround": pytest.approx((10 + 20 + 28) / 3),
        "bounded_slowdown": pytest.approx((1 + 1 + 2.8) / 3),
        "utilisation": pytest.approx((60 + 40 + 80) / 240),
    }
    assert result.utilisation() == [(0, 1.0), (10, 0.25), (20, 1.0), (30, 0.0)]
    file = io.StringIO()
    result.write_csv(file)
    rows = list(csv.DictReader(io.StringIO(file.getvalue())))
    assert rows[2]["name"] == "3"
    assert float(rows[2]["wait"]) == 18.0
    result.write_csv(tmp_path / "table")
    assert (tmp_path / "table").read_text() == file.getvalue()


@pytest.mark.parametrize("text", ["a\r=1+1", "\r=1+1", "a\r\n=1+1", 'a"\r'])
@pytest.mark.parametrize("field", ["name", "user"])
def test_carriage_return_stays_in_its_cell(tmp_path, field, text):
    job = TraceJob("1", 0.0, 5.0, 1, 60.0)._replace(**{field: text})
    result = pytest_flux.replay([job], nodes=1, csv=tmp_path / "jobs.csv")
    assert [getattr(each, field) for each in result.jobs] == [text]


def test_jobs_that_ran_past_their_limit() -> None:
    (job,) = pytest_flux.replay([TraceJob("late", 0.0, 65.0, 1, 60.0)], nodes=1).jobs
    assert job.end == 65.0


@pytest.mark.slow
def test_a_replay_leaves_no_job_data_in_the_kvs() -> None:
    jobs = [TraceJob(str(number), 10.0 * number, 25.0, 1, 30.0) for number in range(1200)]
    conf = {"fake-resources": {"nnodes": 2, "cores-per-node": 1}}
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        result = replay_on(instance.client, jobs)
        assert [job.end for job in result.jobs][-2:] == [15000.0, 15010.0]
        found = instance.run("flux kvs ls -R", check=True).stdout
    assert "jobspec" not in found
    assert "guest" not in found


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "during", "count"), [("auto", "manual", 50000), ("manual", "auto", 1)])
def test_a_killed_replay_restores_the_clock_mode_and_releases_the_clock(
    tmp_path: Path, mode: str, during: str, count: int
) -> None:
    (tmp_path / "trace").write_text("".join(f"{number} {number} -1 1000 1\n" for number in range(count)))
    with pytest_flux.start(broker="embedded", clock=mode) as instance:
        # While it lives, time does not jump to the end of the trace.
        instance.submit(["sleep", "inf"])
        for number in (signal.SIGTERM, signal.SIGKILL):
            with subprocess.Popen(["flux", "replay", f"{tmp_path}/trace"], env=instance.env) as replay:
                while instance.clock.mode != during:
                    assert replay.poll() is None
                with pytest.raises(FluxError, match="another client is using the clock"):
                    replay_on(instance.client, JOBS)
                replay.send_signal(number)
            while instance.clock.mode != mode:
                """The broker has not noticed yet."""


@pytest.mark.slow
def test_a_replay_neither_purges_nor_waits_for_unrelated_jobs() -> None:
    conf = {"fake-resources": {"nnodes": 8, "cores-per-node": 1}}
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        instance.submit_mock("5s").result()
        instance.run("flux submit --urgency=0 --mock=5s", check=True)
        assert len(replay_on(instance.client, JOBS).jobs) == 5
        assert instance.run("flux jobs -an -o '{status}'").stdout.split() == ["SCHED", "COMPLETED"]


@pytest.mark.slow
def test_jobs_that_can_never_start_are_rejected_with_a_reason() -> None:
    conf = {
        "fake-resources": {"nnodes": 8, "cores-per-node": 1},
        "policy": {"limits": {"duration": "50s"}},
        "sched-simple": {"queue-policy": "easy"},
    }
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        instance.run("flux resource drain 6-7", check=True)
        result = replay_on(instance.client, JOBS)
        assert [job.name for job in result.jobs] == ["a", "b", "d"]
        reasons = dict(zip(result.refused, result.reasons, strict=True))
        assert "exceeds policy limit" in reasons["e"]
        assert "unsatisfiable" in reasons["f"]
        assert "no future event" in reasons["c"]
        assert instance.run("flux jobs -an").stdout == ""


@pytest.mark.slow
@pytest.mark.parametrize("has_other_job", [False, True])
def test_a_job_stuck_on_drained_nodes_is_rejected_and_later_jobs_still_run(has_other_job: bool) -> None:
    conf = {"fake-resources": {"nnodes": 8, "cores-per-node": 1}, "sched-simple": {"queue-policy": "fcfs"}}
    jobs = [TraceJob(name, 0.0, 5.0, size, 5.0) for name, size in (("stuck", 7), ("huge", 9), ("small", 1))]
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        instance.run("flux resource drain 6-7", check=True)
        if has_other_job:
            instance.submit(["true"], urgency=0)
        result = replay_on(instance.client, jobs)
    assert [job.name for job in result.jobs] == ["small"]
    assert result.refused == ["stuck", "huge"]
    assert ["no future event" in reason for reason in result.reasons] == [True, False]


def test_results_are_in_trace_order_rather_than_submission_order() -> None:
    wide = [TraceJob(f"wide{number}", 10.0 - number, 1.0, 99, 1.0) for number in range(3)]
    # The instance itself refuses this one, earlier than the others.
    endless = TraceJob("endless", 50.0, 1e9, 1, 1e9)
    conf = {"fake-resources": {"nnodes": 8, "cores-per-node": 1}, "policy": {"limits": {"duration": "1d"}}}
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        result = replay_on(instance.client, [*wide, *reversed(JOBS[:5]), endless])
    assert [job.name for job in result.jobs] == ["e", "d", "c", "b", "a"]
    assert result.refused == ["wide0", "wide1", "wide2", "endless"]
    assert ["unsatisfiable" in reason for reason in result.reasons] == [True, True, True, False]


def test_only_selected_jobs_are_validated(tmp_path: Path) -> None:
    (tmp_path / "trace").write_text("\n \n1 0 -1 60 4\n2 5 -1 60 4 -1 -1 4 99999999999\n")
    jobs = read_trace(tmp_path / "trace")
    assert [job.name for job in choose(ReplayOptions(most=1), jobs)] == ["1"]
    with pytest.raises(ProtocolError, match=r"/trace: line 4: job 2 of the trace: limit is 1e\+11"):
        list(choose(ReplayOptions(), jobs))
    with pytest.raises(ProtocolError, match="submit is nan"):
        list(choose(ReplayOptions(most=1), [*jobs, TraceJob("x", float("nan"), 1.0, 1)]))


def test_nothing_to_replay() -> None:
    with pytest.raises(ProtocolError, match="no job in the trace ever ran"):
        pytest_flux.replay([], nodes=1)
    with pytest.raises(ProtocolError, match="the first 99 jobs are skipped, and the trace has 6"):
        pytest_flux.replay(JOBS, nodes=1, first=99)
    with pytest.raises(ValueError, match="count=0: expected an integer >= 1"):
        pytest_flux.replay(JOBS, nodes=1, count=0)


def test_options() -> None:
    chosen = list(choose(ReplayOptions(first=1, most=2, spacing=0.5, scaling=0.3), JOBS))
    assert [(job.name, job.submit, job.processors) for job in chosen] == [("b", 0.0, 1), ("c", 0.5, 3)]
    assert [_bank(user) for user in ("7", "")] == ["user7", None]
    system = ReplayOptions(banks={"1": "physics"}).jobspec(JOBS[0])["attributes"]["system"]
    assert system["bank"] == "physics"
    for wrong in (ReplayOptions(spacing=0.0), ReplayOptions(scaling=float("nan")), ReplayOptions(first=-1)):
        with pytest.raises(ValueError, match=r"expected (a number >|an integer >=)"):
            list(choose(wrong, JOBS))
    (scaled,) = choose(ReplayOptions(scaling=1.1), [TraceJob("x", 0.0, 1.0, 100)])
    assert scaled.processors == 110
    (two,) = choose(ReplayOptions(whole_nodes=True), [TraceJob("x", 0.0, 1.0, 96, nodes=2)])
    assert two.processors == 2
    whole = ReplayOptions(whole_nodes=True).jobspec(JOBS[0])["resources"][0]
    assert (whole["type"], whole["count"], whole["exclusive"]) == ("node", 6, True)


def test_a_trace_that_cannot_be_read(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        pytest_flux.replay(tmp_path / "none", nodes=1)
    (tmp_path / "bad").write_text("1 2 3\n")
    with pytest.raises(ProtocolError, match="bad: line 1: expected 18 numbers"):
        read_trace(tmp_path / "bad")
    whole = gzip.compress("".join(f"{number} {number} -1 7 4\n" for number in range(99)).encode())
    (tmp_path / "cut").write_bytes(whole[:100])
    with pytest.raises(ProtocolError, match="cut: truncated or corrupt gzip file"):
        read_trace(tmp_path / "cut")
    (tmp_path / "dump").write_bytes(b"job.eventlog" + bytes(500))
    with pytest.raises(ProtocolError, match=r"dump: this is a binary file, not a trace; for a dump, pass open_dump"):
        read_trace(tmp_path / "dump")


@pytest.mark.slow
def test_the_command(tmp_path: Path) -> None:
    (tmp_path / "trace").write_text(swf(JOBS))
    conf = {"fake-resources": {"nnodes": 8, "cores-per-node": 1}, "sched-simple": {"queue-policy": "fcfs"}}
    with pytest_flux.start(broker="embedded", clock="auto", conf=conf) as instance:
        done = instance.run(f"flux replay --user-banks --csv={tmp_path}/csv {tmp_path}/trace")
        assert done.returncode == 0, done.stderr
        assert done.stdout.splitlines()[:3] == ["jobs 5", "refused 1", "makespan 130"]
        assert (tmp_path / "csv").read_text().splitlines()[3].startswith("3,2,8,10.0,1.0,20.0,30.0,19.0")
        assert instance.clock.mode == "auto"
        instance.submit_mock("7s", nodes=2, num_tasks=2).result()
        assert instance.run(f"flux dump {tmp_path}/dump.tgz").returncode == 0
        done = instance.run(f"flux replay {tmp_path}/dump.tgz")
        assert done.stdout.splitlines()[:3] == ["jobs 1", "refused 0", "makespan 7"]
        with pytest_flux.open_dump(tmp_path / "dump.tgz") as dump:
            (job,) = dump.trace()
        assert (job.runtime, job.processors, job.nodes, job.limit) == (7.0, 2, 2, 0.0)
        done = instance.run(f"flux replay --csv=- --report={tmp_path}/page.html --count=1 {tmp_path}/trace")
        assert done.stdout.splitlines()[1:] == ["1,1,6,10.0,0.0,0.0,10.0,0.0,10.0,1.0"]
        assert "Jobs: 1. Processors: 8." in (tmp_path / "page.html").read_text(encoding="utf-8")
        assert done.stderr.startswith("jobs 1\n")
        (tmp_path / "more").write_text(swf([JOBS[5], *JOBS[4:]]))
        done = instance.run(f"flux replay {tmp_path}/more")
        assert [line.split(":")[1] for line in done.stderr.splitlines()] == [
            " job 1 was rejected",
            " job 3 was rejected",
        ]
        done = instance.run(f"flux replay --first=-1 {tmp_path}/trace")
        assert (done.returncode, done.stderr) == (1, "flux-replay: --first=-1: expected an integer >= 0\n")
        (tmp_path / "cut.tar").write_bytes(b"job")
        (tmp_path / "empty").write_text("")
        for words, reason in (
            ("--report=no/page.html trace", "--report=no/page.html: cannot write to that path"),
            ("--count=0 trace", "--count=0: expected an integer >= 1"),
            ("--first=99 trace", "nothing to replay: the first 99 jobs are skipped, and the trace has 6"),
            ("empty", "nothing to replay: no job in the trace ever ran"),
            ("cut.tar", "cut.tar: the archive is truncated: after 0 members"),
        ):
            done = instance.run(f"flux replay {words}", cwd=tmp_path)
            assert (done.returncode, done.stdout, done.stderr) == (1, "", f"flux-replay: {reason}\n")
        done = instance.run(f"flux replay --format=pbs {tmp_path}/trace")
        assert (done.returncode, done.stderr) == (
            1,
            "flux-replay: --format=pbs: valid values: swf, owf, sacct, flux, dump\n",
        )


def choose(options, jobs):
    return (job for _, job in options.choose_placed(jobs))


@pytest.mark.parametrize("text", ["  ; JobID Submit Wait Run\n1 0 -1 100 1\n", "1 0 -1 100 1 ; JobID 7 | debug\n"])
def test_comments_do_not_make_swf_look_like_sacct(tmp_path, text):
    (tmp_path / "trace").write_text(text)
    assert len(read_trace(tmp_path / "trace")) == 1


def test_follower_of_a_job_that_is_too_large():
    jobs = [TraceJob("1", 0, 1000, 8), TraceJob("2", 1, 1000, 8), TraceJob("3", 2, 10, 99)]
    result = pytest_flux.replay([*jobs, TraceJob("4", 50, 10, 1, after="3")], 8, policy="fcfs", dependencies=True)
    assert (result.refused, result.jobs[-1].submit) == (["3"], 50)


@pytest.mark.slow
def test_jobs_that_took_no_virtual_time(tmp_path):
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        instance.submit(["true"])
        instance.submit(["false"])
        instance.submit_mock("1h", exception="init")
        instance.wait_all()
        (tmp_path / "trace").write_text(instance.run("flux jobs -a --json").stdout)
        instance.dump(tmp_path / "dump.tar")
    with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
        assert len(dump.trace()) == len(read_trace(tmp_path / "trace")) == 2


@pytest.mark.slow
@pytest.mark.parametrize("is_mock", [True, False])
def test_other_jobs_are_not_run_to_their_end(is_mock):
    with pytest_flux.start(broker="embedded", clock="manual", cores=9) as instance:
        other = instance.submit_mock("100h") if is_mock else instance.submit(["sleep", "100h"])
        assert replay_on(instance.client, JOBS).jobs == pytest_flux.replay(JOBS, 8, policy="fcfs").jobs
        assert other.state == "RUN"
