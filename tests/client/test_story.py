"""Why a job waits, and what a job with an output file has written."""

from __future__ import annotations

import os
import socket

import pytest

import pytest_flux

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
