"""Submit batch jobs with one step, and read how the step has ended."""

import os

from pytest_flux.client.job_archive import read_key
from pytest_flux.protocol.eventlog import decode_eventlog


def submit(flux, directory, script, options):
    (directory / "job.sh").write_text(f"#!/bin/bash\n{script}\n")
    return flux.job(flux.run(f"flux batch {options} job.sh", cwd=directory, check=True).stdout.strip())


def start(flux, directory, script, nodes, limit="-t0"):
    """Submit a batch job, and wait until its script has printed "up" once for each node.

    By default, the job has no time limit, to which the clock "auto" could jump.
    """
    os.mkfifo(directory / "fifo")
    job = submit(flux, directory, f"exec >fifo\n{script}", f"-N{nodes} {limit}")
    with open(directory / "fifo") as lines:
        assert [lines.readline() for _ in range(nodes)] == ["up\n"] * nodes
    return job


def outcome(job):
    """The status, return code and types of exceptions of a batch job's only step."""
    [step] = job.jobs
    events = decode_eventlog(step._source.ask(step.id, lambda flux: read_key(flux, step.id, "eventlog")))
    return step.status, step.returncode, [each["context"]["type"] for each in events if each["name"] == "exception"]
