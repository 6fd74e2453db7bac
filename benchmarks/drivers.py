"""Six small workflow drivers for ``benchmarks.bad_days``.

Each must get every task to succeed exactly once, whatever happens. With ``buggy``, each has a mistake that shows only
if a fault happens.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import subprocess
import time
from pathlib import Path
from typing import Any

import pytest_flux
from pytest_flux.client.jobspec import from_command

TASKS = ["a", "b", "c", "d", "e"]
RETRY = 600
"""Seconds between polls, and between attempts to submit."""


def _flux(*words: str) -> str:
    """Run a flux command. The output is empty if it fails."""
    return subprocess.run(["flux", *words], capture_output=True, text=True, check=False).stdout.strip()


def _jobspec(task: str) -> Any:
    from flux.job import JobspecV1

    return JobspecV1.from_command([task], num_nodes=1, exclusive=True)


def polling(directory: Path, buggy: bool) -> None:
    """Polls `flux jobs`. The bug: a job that has timed out counts as done."""
    failures = ("FAILED", "CANCELED") if buggy else ("FAILED", "CANCELED", "TIMEOUT")
    jobs = dict.fromkeys(TASKS, "")
    while jobs:
        for task, job in jobs.items():
            jobs[task] = job or _flux("submit", "-N1", "--exclusive", task)
        time.sleep(RETRY)
        statuses = dict(line.split() for line in _flux("jobs", "-ano", "{id} {status}").splitlines())
        for task, job in list(jobs.items()):
            if statuses.get(job) in failures:
                jobs[task] = ""
            elif statuses.get(job) in ("COMPLETED", "TIMEOUT"):
                del jobs[task]


def executor(directory: Path, buggy: bool) -> None:
    """Uses FluxExecutor. The bug: a rejected submission is not retried."""
    from flux.job import FluxExecutor

    with FluxExecutor() as pool:
        running = {pool.submit(_jobspec(task)): task for task in TASKS}
        while running:
            done, _ = concurrent.futures.wait(running, return_when="FIRST_COMPLETED")
            for future in sorted(done, key=running.__getitem__):
                task = running.pop(future)
                if buggy and isinstance(future.exception(), OSError):
                    continue
                if future.exception() or future.result():
                    time.sleep(RETRY)
                    running[pool.submit(_jobspec(task))] = task


def coroutines(directory: Path, buggy: bool) -> None:
    """Uses asyncio. The bug needs two faults: a task is dropped if its job fails and the retry is rejected."""

    async def run(client: pytest_flux.AsyncFlux, task: str) -> None:
        has_failed = False
        while True:
            try:
                job = await client.submit(from_command([task], nodes=1, exclusive=True))
            except pytest_flux.FluxError:
                if buggy and has_failed:
                    return
                await asyncio.sleep(RETRY)
                continue
            if await client.result(job):
                return
            has_failed = True

    async def main() -> None:
        async with pytest_flux.AsyncFlux() as client:
            await asyncio.gather(*(run(client, task) for task in TASKS))

    asyncio.run(main())


def threads(directory: Path, buggy: bool) -> None:
    """Uses a thread for each task. The bug: after an hour it submits a job again without canceling the first."""
    import flux.job

    def run(task: str) -> None:
        handle = flux.Flux()
        while True:
            try:
                job = flux.job.submit(handle, _jobspec(task))
            except OSError:
                time.sleep(RETRY)
                continue
            deadline = time.monotonic() + 3600
            while (info := flux.job.get_job(handle, job))["state"] != "INACTIVE":
                if buggy and time.monotonic() >= deadline:
                    break
                time.sleep(RETRY)
            if info["result"] == "COMPLETED":
                return

    with concurrent.futures.ThreadPoolExecutor(len(TASKS)) as pool:
        list(pool.map(run, TASKS))


_SHELL = """
todo="$*"
while [ -n "$todo" ]; do
    jobs=
    for task in $todo; do
        until id=$(flux submit -N1 --exclusive $task 2>/dev/null); do sleep 600; done
        jobs="$jobs $task:$id"
    done
    todo=
    for job in $jobs; do
        flux job status ${job#*:} 2>/dev/null || todo="%s ${job%%%%:*}"
    done
done
"""


def shell(directory: Path, buggy: bool) -> None:
    """A shell script. The bug needs two faults: of several failed tasks, it retries only the last."""
    subprocess.run(["sh", "-c", _SHELL % ("" if buggy else "$todo"), "driver", *TASKS], check=True)


_BATCH = """#!/bin/sh
for task in "$@"; do
    [ -e $task.done ] || flux submit sh -c "sleep 60; echo >> $task.done"
done
flux queue drain
"""


def batch(directory: Path, buggy: bool) -> None:
    """Runs the tasks as real jobs inside `flux batch`. The bug: it retries only if the batch job had an exception."""
    script = directory / "batch.sh"
    script.write_text(_BATCH)
    while True:
        job = _flux("batch", "-N1", f"--cwd={directory}", "--output=none", str(script), *TASKS)
        if not job:
            time.sleep(RETRY)
            continue
        events = _flux("job", "wait-event", "-v", job, "clean")
        if ("exception" not in events) if buggy else all((directory / f"{task}.done").exists() for task in TASKS):
            return
