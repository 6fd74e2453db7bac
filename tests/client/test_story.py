"""Why a job waits, and what a job with an output file has written."""

from __future__ import annotations

import os
import socket
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.client import output_end
from pytest_flux.protocol.eventlog import encode_event, make_event
from pytest_flux.protocol.ioencode import encode_io

FAKE = {"fake-resources": {"nnodes": 2, "cores-per-node": 4, "gpus-per-node": 1}}


def reason(job):
    return job.story().partition("\n")[0].partition("SCHED, ")[2].partition("; time stands")[0]


def test_a_job_behind_another(engine):
    conf = {"resource": {"noverify": True, "config": [{"hosts": socket.gethostname(), "cores": "0-1"}]}}
    with pytest_flux.start(broker=engine, conf=conf) as flux:
        flux.submit(["sleep", "1000"]).wait("RUN")
        wide, small, wider = (flux.submit(["true"], num_tasks=count, name=f"n{count}") for count in (2, 1, 2))
        wider.wait("SCHED")
        wider.info()
        free = "1 of 2 cores are free"
        assert reason(wide) == f"waiting for resources: it needs 2 cores; {free}"
        assert reason(small) == f"waiting behind job {wide} (n2), which must start first: it needs 1 core; {free}"
        assert reason(wider) == f"waiting for resources behind job {wide} (n2): it needs 2 cores; {free}"


@pytest.mark.parametrize(
    ("how", "expected"),
    [
        ({"nodes": 2, "exclusive": True}, "2 whole nodes; 1 of 2 nodes are free"),
        ({"num_tasks": 2, "gpus_per_task": 1}, "2 cores and 2 GPUs; 7 of 8 cores and 1 of 2 GPUs are free"),
        ({"cores_per_task": 4, "requires": "rank:0"}, "4 cores; 3 of 4 cores are free on the nodes that it may use"),
    ],
)
def test_the_resource_that_is_missing(how, expected):
    with pytest_flux.start(broker="embedded", clock="manual", conf=FAKE) as flux:
        flux.submit_mock("1h", gpus_per_task=1, requires="rank:0").wait("RUN")
        job = flux.submit_mock("1h", **how)
        job.wait("SCHED")
        assert reason(job) == f"waiting for resources: it needs {expected}"


@pytest.mark.slow
def test_the_end_of_output_files(engine, tmp_path):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit("seq 100000; echo oops >&2; exit 1", output="out", error="err", cwd=tmp_path)
        job.wait()
        story = job.story()
        assert f"stdout (written to {tmp_path}/out):\n[...]" in story
        assert story.endswith(f"99999\n100000\nstderr (written to {tmp_path}/err):\noops")
        assert len(story) < 5000
        (tmp_path / "out").unlink()
        (tmp_path / "err").unlink()
        os.mkfifo(tmp_path / "err")
        assert job.story().endswith(f"directory)\nstderr (written to {tmp_path}/err):\n(not a regular file)")


@pytest.mark.slow
def test_the_end_of_each_stream_of_a_long_log(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit("echo early >&2; seq 30000; absent-program; seq 30001 60000; exit 1")
        with pytest.raises(pytest_flux.JobFailed, match=r"printed `.*absent-program.*not found`") as failure:
            job.check()
        story = job.story()
        assert story in str(failure.value)
        assert "\nstderr:\nearly\n" in story
        assert "stdout:\n[...]" + "\n".join(map(str, range(60001)))[-4000:] in story


def test_lines_may_span_blobs(monkeypatch):
    events = [make_event("data", encode_io("stdout", "0", b"%d\n" % each), timestamp=1) for each in range(9)]
    log = "".join(map(encode_event, events)).encode()
    blobs = [log[start : start + 50] for start in range(0, len(log), 50)]
    monkeypatch.setattr(output_end, "_blobs_from_end", lambda *_: reversed(blobs))
    assert output_end.read_end(None, 1, stdout=5, stderr=5) == events[-3:]
    assert output_end.read_end(None, 1, stdout=100, stderr=0) == events


def test_output_that_cannot_be_read_is_mentioned(monkeypatch):
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["false"])
        job.wait()
        monkeypatch.setattr(output_end, "_blobs_from_end", mock.Mock(side_effect=TimeoutError))
        assert job.story().endswith("output:\n(could not be read: the instance has not responded)")


def test_a_job_that_never_ran_has_no_exit_code(engine):
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["true"], nodes=4)
        assert repr(job.wait()) == f"<JobResult {job}: failed, returncode 1>"
        assert job.story().startswith("true: failed\ncommand: true\nexception alloc")


@pytest.mark.parametrize(
    ("environment", "reason"), [({}, "but the job has no PATH"), ({"PATH": "/bin"}, "which is not on PATH")]
)
def test_a_program_in_the_directory_of_the_job(engine, tmp_path, environment, reason):
    (tmp_path / "solver").write_text("#!/bin/sh\n")
    (tmp_path / "solver").chmod(0o755)
    with pytest_flux.start(broker=engine) as flux:
        job = flux.submit(["solver"], cwd=tmp_path, environment={"LANG": "C", **environment})
        with pytest.raises(pytest_flux.JobFailed, match=f"{reason}: write ./solver"):
            job.check()
