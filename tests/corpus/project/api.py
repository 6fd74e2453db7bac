"""The half of the tool that uses Flux's Python bindings."""

import itertools
import json
import os
import time

import flux
import flux.job

POLL_SECONDS = 5


def request():
    jobspec = flux.job.JobspecV1.from_command(["solver"])
    jobspec.duration = "1h"
    jobspec.environment = dict(os.environ)
    jobspec.cwd = os.getcwd()
    return jobspec


def submit(handle):
    return flux.job.submit(handle, request())


def run(handle):
    job = submit(handle)
    flux.job.event_wait(handle, job, "clean", raiseJobException=False)
    return flux.job.get_job(handle, job)["result"]


def run_in_executor(handle):
    with flux.job.FluxExecutor() as executor:
        future = executor.submit(request())
        future.result()
        flux.job.event_wait(handle, future.jobid(), "clean")
        return flux.job.get_job(handle, future.jobid())["result"]


def wait_for_shell(handle, job):
    flux.job.event_wait(handle, job, "shell.start", eventlog="guest.exec.eventlog")


def read_output(handle):
    job = submit(handle)
    wait_for_shell(handle, job)
    return "".join(event.context.get("data", "") for event in flux.job.event_watch(handle, job, "guest.output"))


def find_hosts(handle):
    job = submit(handle)
    flux.job.event_wait(handle, job, "alloc")
    answer = handle.rpc("job-info.lookup", {"id": job, "keys": ["R"], "flags": 0}).get()
    return json.loads(answer["R"])["execution"]["nodelist"]


def connect():
    """Connect to Flux, however long it is unreachable."""
    for _attempt in itertools.count():
        try:
            return flux.Flux()
        except OSError:
            time.sleep(POLL_SECONDS)
    raise TimeoutError("gave up connecting")


def poll(job):
    """Wait for a job and return its result, however long it runs."""
    for _poll in itertools.count():
        if result := flux.job.get_job(connect(), job)["result"]:
            return result
        time.sleep(POLL_SECONDS)
    raise TimeoutError("gave up polling")
