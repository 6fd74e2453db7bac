"""However a job ends, everything that reports on it agrees with `flux jobs`."""

from __future__ import annotations

import random

import pytest

import pytest_flux
from pytest_flux.client.job_follow import JobResult
from pytest_flux.faults import kill, preempt, time_out
from pytest_flux.protocol.wait_status import exit_code

SLEEP = "echo ready > {ready}; exec sleep 1000"
# The tasks exit with 0 when they get a signal.
OBLIGING = "trap 'exit 0' TERM ALRM USR1; echo ready > {ready}; while :; do sleep 0.05; done"


def raising(kind, severity):
    return lambda flux, job: flux.client.jobs.raise_exception(job, kind, severity, "note")


def causing(fault):
    return lambda flux, job: flux.faults.add(fault(job=len(flux.jobs)))


HARMLESS = [raising(kind, severity) for kind in ("cancel", "timeout", "odd") for severity in (1, 7)]
BEFORE_START = [raising(kind, 0) for kind in ("cancel", "timeout", "exec", "odd")]
WHILE_RUNNING = [
    *BEFORE_START,
    *(lambda _, job, name=name: job.kill(name) for name in ("TERM", "KILL", "USR1", "SEGV")),
    *map(causing, (kill, preempt, time_out)),
]


def endings(flux, rng, tmp_path):
    """Yield one job for each way to end, with random details."""
    for code in 0, 1, rng.randrange(2, 256):
        job = flux.submit(f"exit {code}", urgency=0, flags=rng.choice(["waitable", ()]))
        for disturb in rng.sample(HARMLESS, rng.randrange(3)):
            disturb(flux, job)
        flux.client.jobs.urgency(job, 16)
        yield job
    yield flux.submit(["no-such-program"])
    # A dependency on a job that has already failed would be rejected.
    held = flux.submit(["false"], urgency=0)
    dependent = flux.submit(["true"], dependency=f"afterok:{held}")
    flux.client.jobs.urgency(held, 16)
    yield dependent
    yield flux.submit(["sleep", "1000"], time_limit=0.1)
    yield flux.submit(OBLIGING.format(ready="/dev/null"), time_limit=0.3)
    early = {"exit-timeout": "0.1s"}
    yield flux.submit("test $FLUX_TASK_RANK = 0 || sleep 1000", nodes=2, shell_options=early)
    for exception in None, "init", "run":
        yield flux.submit_mock(0.01, status=rng.randrange(2), exception=exception)
    for end in BEFORE_START:
        job = flux.submit(["true"], urgency=0)
        end(flux, job)
        yield job
    for number, (script, end) in enumerate((script, end) for script in (SLEEP, OBLIGING) for end in WHILE_RUNNING):
        ready = tmp_path / f"ready{number}"
        flux.run(["mkfifo", ready], check=True)
        job = flux.submit(script.format(ready=ready))
        flux.run(["cat", ready], check=True, timeout=60)
        for disturb in rng.sample(HARMLESS, rng.randrange(3)):
            disturb(flux, job)
        end(flux, job)
        yield job


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2])
def test_every_report_agrees_with_flux_jobs(engine, seed, tmp_path):
    with pytest_flux.start(2, broker=engine) as flux:
        for job in endings(flux, random.Random(seed), tmp_path):
            job.wait()
        jobs = flux.wait_all()
        for job in jobs:
            # This waits for job-list, which answers `flux jobs`.
            job.info()
        listing = flux.run(["flux", "jobs", "-ac0", "-no", "{id.dec},{status},{returncode},{runtime}"], check=True)
        listed = {int(jobid): rest for jobid, *rest in (line.split(",") for line in listing.stdout.split())}
        flux.dump(tmp_path / "dump.tar")
        with pytest_flux.open_dump(tmp_path / "dump.tar") as dump:
            dumped = {job.id: (job.status, job.success, job.returncode, job.exit_code) for job in dump.jobs()}
        for job in jobs:
            (status, code, runtime), result = listed[job.id], job.wait()
            succeeded, story = status == "COMPLETED", job.story()
            assert (job.status, result.status, result == status) == (status, status, True), story
            assert (bool(result), result.success, result == 0, result.exit_code == 0) == (succeeded,) * 4, story
            shell_code = None if result.waitstatus is None else exit_code(result.waitstatus)
            assert dumped[job.id] == (status, succeeded, shell_code, shell_code), story
            # `flux jobs` shows no return code for a job that timed out before it ran.
            assert job.returncode == result.returncode == int(code or 1), story
            assert (job.runtime.total_seconds() if job.runtime else 0) == pytest.approx(float(runtime), abs=1e-3)
            for full in False, True:
                assert pytest_flux.JobList([job]).summary(full=full).split(": ")[1].startswith(status), story
            if succeeded:
                result.check()
            else:
                with pytest.raises(pytest_flux.JobFailed, match=status.lower()):
                    result.check()
        seen = {(status, code == "0") for status, code, _ in listed.values()}
        assert seen >= {("COMPLETED", 1), ("FAILED", 1), ("FAILED", 0), ("CANCELED", 0), ("TIMEOUT", 0)}


def result_of(*steps):
    """The result of a job that runs, and then has these wait statuses and exceptions."""
    result = JobResult(1)
    events = [(name, {"version": 1}) for name in ("submit", "validate", "depend", "priority", "alloc")]
    for step in steps:
        is_status = isinstance(step, int)
        exception = {} if is_status else {"type": step[0], "severity": step[1], "note": "why"}
        events.append(("finish", {"status": step}) if is_status else ("exception", exception))
    for name, context in [*events, ("clean", {})]:
        result.add({"name": name, "context": context, "timestamp": 1.0})
    return result


@pytest.mark.parametrize(
    ("steps", "status", "exception"),
    [
        ([("exec", 0), 0], "FAILED", "exec"),
        ([0, ("cancel", 0)], "COMPLETED", "cancel"),
        ([("cancel", 1), 0], "COMPLETED", "cancel"),
        ([("timeout", 0), ("cancel", 0), 9], "TIMEOUT", "timeout"),
        ([("cancel", 0), ("odd", 3), 15], "CANCELED", "cancel"),
        ([("cancel", 3), ("odd", 0), 15], "FAILED", "odd"),
    ],
)
def test_the_first_of_the_most_severe_exceptions_decides(steps, status, exception):
    result = result_of(*steps)
    assert (result.status, result.exception[0]) == (status, exception)


def test_a_failure_with_return_code_0():
    result, good = result_of(("exec", 0), 0), result_of(0)
    assert (result.returncode, result.exit_code, result == 0, result != 0, result == good) == (0, 1, 0, 1, 0)
    assert repr(result).endswith("failed, exit code 1, returncode 0>")
    # `flux job status --json` prints this, and says COMPLETED in flux-core too.
    assert result.json()["result"] == good.result
    with pytest.raises(pytest_flux.JobFailed, match=r"failed \(exec: why\)"):
        result.check()
    with pytest.raises(pytest_flux.JobFailed, match=r"failed \(.*3\)"):
        result_of(("odd", 2), 3 << 8).check()
