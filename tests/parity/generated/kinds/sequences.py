"""Sequences of submit, dependency, urgency, update, cancel, drain and queue commands, on mock jobs.

The verdict is the success of each command, and the state of every job once the instance has come to rest after it.

A real scheduler runs beside the job manager, and allocates between any two of its messages. If jobs compete for
nodes, the winner therefore varies after a command or a dependency that moves several jobs at once. So there are two
families of sequences. In a *roomy* one, either all jobs fit or none does, and all commands are used. In a *crowded*
one, the jobs compete, but each command moves at most one of them, and the scheduler does the rest.

These inputs are also left out, because their result on real Flux varies:

* canceling several jobs with one command if they depend on each other;
* a new urgency for a job that waits for nodes, which takes it out of the scheduler's queue for a moment;
* a time limit that expires, which races the start of the job;
* a repeated ``singleton`` among short jobs, where the result depends on which one finishes first;
* a ``singleton`` before a dependency that is rejected, which leaves a dangling pointer in flux-core's plugin.
"""

from __future__ import annotations

import time
from random import Random
from typing import Any

from pytest_flux import FluxInstance
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import DEPEND, INACTIVE, RUN, SCHED
from pytest_flux.protocol.resource_set import ResourceSet
from tests.parity.generated.harness import STEP_TIMEOUT, Generator, Result
from tests.parity.instances import eventually

_CONF = {
    "queues": {"batch": {}, "debug": {"policy": {"limits": {"duration": "2h", "job-size": {"max": {"nnodes": 2}}}}}},
    "policy": {"jobspec": {"defaults": {"system": {"queue": "batch"}}}},
}
_LONG = "10h"
_SCHEMES = "afterok afterok afterany afterany afternotok afterexcept afterstart after".split()
_URGENCIES = "hold expedite default default 0 1 16 16 20 20 31 32".split()
_UPDATES = """
    duration=1h duration=3h duration=+1h duration=-10m duration=inf duration=0 duration=x queue=debug queue=debug
    queue=batch queue=other name=long attributes.system.job.name=long attributes.user.a=1
""".split()


class _Sequence:
    """Each method returns a command. The id of a job is in a file, which is empty if the job was rejected."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._jobs = 0
        self._held: set[str] = set()

    def _one_of(self, *choices: str) -> str:
        return self._random.choice(choices)

    def _maybe(self, chance: float, *choices: str) -> str:
        return self._one_of(*choices) if self._random.random() < chance else ""

    def _job(self) -> str:
        return f"$(<job{self._random.randrange(self._jobs)})"

    def _submit(self, run_duration: str, *options: str) -> str:
        words = [
            f"flux submit --setattr=exec.test.run_duration={run_duration}",
            self._maybe(0.4, *["--urgency=hold"] * 10, *(f"--urgency={urgency}" for urgency in _URGENCIES)),
            self._maybe(0.6, *["-t1h", "-t3h", "-q debug -t1h"] * 5, "-q debug -t3h", "-q debug", "-q other"),
            *options,
            f"true >job{self._jobs}",
        ]
        if "--urgency=hold" in words:
            self._held.add(f"$(<job{self._jobs})")
        self._jobs += 1
        return " ".join(filter(None, words))

    def submit_small(self) -> str:
        count = self._random.choice((0, 1, 1, 1, 2)) if self._jobs else 0
        dependencies = [f"--dependency={self._one_of(*_SCHEMES)}:{self._job()}" for _ in range(count)]
        if dependencies and self._random.random() < 0.1:
            dependencies.append(dependencies[0])
        dependencies.append(self._maybe(0.05, "--begin-time=+5h", "--dependency=begin-time:1"))
        singleton = "--dependency=singleton"
        if self._random.random() < 0.4:
            status = self._maybe(0.4, "--setattr=exec.test.wait_status=256", "--setattr=exec.test.wait_status=9")
            name = self._maybe(0.3, *["--job-name=short", f"--job-name=short {singleton}"] * 3, singleton)
            return self._submit("0.001s", status, *dependencies, name)
        singletons = self._one_of("", singleton, singleton, f"{singleton} {singleton}")
        return self._submit(_LONG, *dependencies, self._maybe(0.6, f"--job-name=long {singletons}"))

    def submit_large(self) -> str:
        return self._submit(_LONG, self._one_of("-N1", "-N1", "-N2", "-N2", "-N3", "-N4", "-n1", "-n20", "-N2 -n2"))

    def urgency(self) -> str:
        return f"flux job urgency {self._job()} {self._one_of(*_URGENCIES)}"

    def hold_or_release(self) -> str:
        job, urgency = self._job(), self._one_of(*_URGENCIES)
        if job not in self._held:
            urgency = "hold"
        self._held ^= {job}
        return f"flux job urgency {job} {urgency}"

    def update(self) -> str:
        return f"flux update {self._job()} {self._one_of(*_UPDATES)} {self._maybe(0.15, *_UPDATES)}"

    def cancel(self) -> str:
        raising = ("flux job raise --type=timeout", "flux job raise --type=other", "flux job raise --severity=3")
        return f"{self._maybe(0.3, *raising) or 'flux cancel'} {self._job()}"

    def drain(self) -> str:
        targets = self._one_of("0", "1", "2", "0-1", "0-2", "0-2", "node1", "3")
        if self._random.random() < 0.4:
            return f"flux resource undrain {self._maybe(0.4, '--force')} {targets}"
        return f"flux resource drain {self._maybe(0.3, '--force', '--update')} {targets} {self._maybe(0.5, 'broken')}"

    def _queues(self) -> str:
        return self._one_of(*["--all", "batch", "debug"] * 3, "-q batch", "other", "")

    def enable(self) -> str:
        return f"flux queue {self._one_of('enable', 'enable', 'disable -m full', 'disable')} {self._queues()}"

    def start(self) -> str:
        return f"flux queue {self._one_of('start', 'stop')} {self._queues()}"


def generate(random: Random) -> list[str]:
    sequence = _Sequence(random)
    is_roomy = random.random() < 0.7
    urgency = sequence.urgency if is_roomy else sequence.hold_or_release
    commands = [urgency, sequence.cancel] * 3 + [sequence.drain, sequence.enable]
    if is_roomy:
        submit = sequence.submit_small
        commands += [sequence.update] * 3 + [sequence.start] * 2
    else:
        submit = sequence.submit_large
        commands += [sequence.drain] * 2
    return [submit(), submit(), *(random.choice(commands + [submit] * 7)() for _ in range(10))]


def _listed_jobs(instance: FluxInstance) -> list[dict[str, Any]]:
    jobs = instance.rpc("job-list.list", {"max_entries": 0, "attrs": ["all"]})["jobs"]
    return sorted(jobs, key=lambda job: job["id"])


def _is_running_for_long(instance: FluxInstance, job: dict[str, Any]) -> bool:
    found = instance.rpc("job-manager.getattr", {"id": job["id"], "attrs": ["jobspec", "eventlog"]})
    is_long = found["jobspec"]["attributes"]["system"]["exec"]["test"]["run_duration"] == _LONG
    return is_long and any(event["name"] == "start" for event in found["eventlog"])


def _ranks(resources: dict[str, Any] | None) -> ResourceSet:
    return ResourceSet.decode(resources) if resources else ResourceSet({})


def _is_at_rest(instance: FluxInstance, jobs: list[dict[str, Any]]) -> bool:
    """Whether no job is about to change, and the list, the job manager and the scheduler agree."""
    active = {job["id"]: job["state"] for job in jobs if job["state"] != INACTIVE}
    managed = {job["id"]: job["state"] for job in instance.rpc("job-manager.list", {"max_entries": 0})["jobs"]}
    running = [job for job in jobs if job["state"] == RUN]
    scheduler = instance.rpc("sched.resource-status")
    drained = {rank for ranks in instance.rpc("resource.status")["drain"] for rank in decode_idset(ranks)}
    return (
        active == managed
        and set(active.values()) <= {DEPEND, SCHED, RUN}
        and all(_is_running_for_long(instance, job) for job in running)
        and _ranks(scheduler["allocated"]).count("core") == sum(job.get("ncores", 0) for job in running)
        and set(_ranks(scheduler["down"])) == drained
    )


def settle(instance: FluxInstance) -> list[str]:
    """Wait until the instance is at rest, and describe each job.

    The requests of one look queue up behind the messages that the modules have sent to each other. Several equal
    looks in a row thus show that no message is under way, however loaded the machine is.
    """
    deadline = time.monotonic() + STEP_TIMEOUT
    before, looks = None, 0
    while looks < 4:
        jobs = _listed_jobs(instance)
        assert time.monotonic() < deadline, f"the instance does not come to rest: {jobs}"
        looks += 1
        if jobs != before or not _is_at_rest(instance, jobs):
            looks = 0
            time.sleep(0.005)
        before = jobs
    return [_describe(job) for job in jobs]


def _describe(job: dict[str, Any]) -> str:
    fields = ("state", "result", "exception_type", "urgency", "queue", "name", "duration")
    text = " ".join(f"{name}={job[name]}" for name in fields if name in job)
    # A job that has failed keeps the dependencies that the plugins had not yet removed, which depends on their order.
    if job["state"] == DEPEND:
        text += f" dependencies={len(job['dependencies'])}"
    return text


def reset(instance: FluxInstance) -> None:
    """Remove all jobs, and restore the nodes and queues. A new instance would take longer than a sequence."""
    instance.cancel_all()
    instance.rpc("job-manager.drain")
    instance.rpc("job-manager.purge", {"age_limit": -1.0, "num_limit": 0, "batch": 50, "force": True})
    # The plugin may still count a job that has failed: see ``known_difference``.
    instance.rpc("job-manager.jobtap", {"remove": ".dependency-singleton", "load": ".dependency-singleton"})
    instance.rpc("resource.undrain", {"targets": "0-2", "mode": "overwrite"})
    instance.rpc("job-manager.queue-enable", {"enable": True, "all": True})
    instance.rpc("job-manager.queue-start", {"start": True, "all": True})
    eventually(lambda: not settle(instance), "job-list still has purged jobs")


def verdict(steps: list[str], results: list[Result]) -> object:
    return [(step, result.code == 0, result.state) for step, result in zip(steps, results, strict=True)]


def known_difference(steps: list[str], real: list[Result], embedded: list[Result]) -> str | None:
    """A singleton waits only on real brokers, after a job with a repeated one has failed."""
    first = next(
        index for index, result in enumerate(real) if verdict([""], [result]) != verdict([""], [embedded[index]])
    )
    is_repeated = any("singleton --dependency=singleton" in step for step in steps[:first])
    has_failed = any("exception_type=dependency" in job and "name=long" in job for job in real[first].state)
    waiting = [
        sum(f"state={DEPEND} " in job and "name=long" in job for job in results[first].state)
        for results in (real, embedded)
    ]
    if is_repeated and has_failed and waiting[0] > waiting[1]:
        return "a failed singleton is no longer counted"
    return None


GENERATOR = Generator(
    generate=generate,
    verdict=verdict,
    count=12,
    settings={"size": 3, "hosts": "node[0-2]", "cores": 16, "conf": _CONF, "scheduler": "simple"},
    prepare="flux queue start --all",
    settle=settle,
    reset=reset,
    known_difference=known_difference,
)
