"""Seeded random workloads, to compare the embedded ``scheduler="fluxion"`` with an installed Fluxion.

::

    python -m tests.embedded.broker.fluxion.workloads --flux /usr/bin/flux --count 240

A workload is a series of steps: submit a mock job, cancel a running or waiting one, drain or undrain a node. After
each step we wait until the scheduler is idle, so the outcome does not depend on timing. Time limits are days apart
for the same reason. The outcome is a trace: after which step each job started or was rejected, on which nodes, cores
and GPUs, and how it was selected. ``--record FILE`` keeps Fluxion's traces, and reuses them if the file exists.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import itertools
import json
import random
import sys
import time
from pathlib import Path

import pytest_flux
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.schedulers import FEASIBILITY, QMANAGER, RESOURCE

POLICIES = list(itertools.product(("fcfs", "easy"), ("first", "low", "lonodex")))
OTHER_POLICIES = [
    *itertools.product(("hybrid", "conservative"), ("first", "low")),
    *itertools.product(("fcfs", "easy"), ("high", "lonode", "hinodex", "firstnodex")),
]
SEEDS_PER_CLUSTER = 12
STEPS = 36


def cluster(number):
    """The settings of an instance with CPU nodes and GPU nodes. Every third one has a queue that spans both."""
    rng = random.Random(f"cluster {number}")
    kinds = ["cpu"] * rng.randint(2, 4) + ["gpu"] * rng.randint(2, 3)
    rng.shuffle(kinds)
    shapes = {
        "cpu": {"cores": f"0-{rng.choice([3, 7, 15])}"},
        "gpu": {"cores": f"0-{rng.choice([3, 7])}", "gpus": f"0-{rng.choice([1, 3])}"},
    }
    queues = {kind: {"requires": [kind]} for kind in shapes}
    if number % 3 == 2:
        queues["any"] = {}
    nodes = [{"hosts": f"n{rank}", "properties": [kind], **shapes[kind]} for rank, kind in enumerate(kinds)]
    conf = {"resource": {"noverify": True, "config": nodes}, "queues": queues}
    return {"size": len(kinds), "hosts": f"n[0-{len(kinds) - 1}]", "conf": conf}


def random_job(rng, queues, time_limit):
    """The keywords of a job. A few are too large, or have no time limit."""
    queue = rng.choice(queues)
    job = {"queue": queue, "cores_per_task": rng.choice([1, 1, 2, 3]), "urgency": rng.choice([16, 16, 16, 20])}
    if rng.random() < 0.5:
        nodes = rng.choice([1, 1, 1, 2, 2, 3])
        job |= {"nodes": nodes, "num_tasks": nodes * rng.choice([1, 1, 2]), "exclusive": rng.random() < 0.4}
    else:
        job["num_tasks"] = rng.choice([1, 1, 2, 3, 4, 6])
    if queue != "cpu" and rng.random() < 0.6:
        job["gpus_per_task"] = 1
    if rng.random() < 0.93:
        job["time_limit"] = time_limit
    return job


class Run:
    """One workload on a running instance."""

    def __init__(self, flux, seed, queue_policy, match_policy):
        self.flux = flux
        self.rng = random.Random(seed)
        self.jobs = []
        self.running = []
        self.waiting = []
        self.drained = None
        self.trace = []
        for module in (QMANAGER, FEASIBILITY, RESOURCE):
            if module in {loaded["name"] for loaded in flux.rpc("module.list")["mods"]}:
                flux.rpc("module.remove", {"name": module})
        depth = "queue-params=queue-depth=3" if seed % 5 == 4 else "queue-params=queue-depth=32"
        flux.rpc("module.load", {"path": RESOURCE, "args": [f"match-policy={match_policy}"]})
        flux.rpc("module.load", {"path": QMANAGER, "args": [f"queue-policy={queue_policy}", depth]})

    def play(self):
        """Take all steps, empty the instance, and return the trace."""
        for step in range(STEPS):
            self.take_step()
            self.observe(step)
        self.flux.rpc("job-manager.queue-start", {"all": True, "start": False})
        for job in (*self.waiting, *self.running):
            # The scheduler may still reject a job when the one before it is gone.
            with contextlib.suppress(pytest_flux.FluxError):
                self.flux.client.jobs.cancel(job)
        for job in (*self.waiting, *self.running):
            job.wait()
        if self.drained is not None:
            self.toggle_drain()
        return self.trace

    def take_step(self):
        # Draw the same numbers whatever the state, so that one difference does not change the later jobs.
        chance, pick = self.rng.random(), self.rng.randrange(1000)
        keywords = random_job(self.rng, sorted(self.flux.settings.conf["queues"]), self.rng.randrange(10**5, 10**8))
        if chance < 0.28 and self.running:
            self.remove(self.running[pick % len(self.running)])
        elif 0.28 <= chance < 0.31 and self.waiting:
            self.remove(self.waiting[pick % len(self.waiting)])
        elif 0.31 <= chance < 0.34:
            self.toggle_drain(pick % self.flux.size)
        else:
            job = self.flux.submit_mock("100d", environment={}, **keywords)
            self.jobs.append(job)
            self.waiting.append(job)
            self.until(lambda: job.id in self.known() or job.state == "INACTIVE")

    def remove(self, job):
        job.cancel()
        (self.running if job in self.running else self.waiting).remove(job)
        self.until(lambda: job.id not in self.known())

    def toggle_drain(self, rank=None):
        if self.drained is None:
            self.flux.rpc("resource.drain", {"targets": str(rank)})
            self.drained = rank
        else:
            self.flux.rpc("resource.undrain", {"targets": str(self.drained)})
            self.drained = None
        self.until(lambda: self.has_down_nodes() == (self.drained is not None))

    def has_down_nodes(self):
        down = self.flux.rpc("sched.resource-status")["down"]
        return bool(down and down["execution"]["R_lite"])

    def until(self, condition):
        deadline = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < deadline, "the scheduler has not noticed a step"
            time.sleep(0.002)

    def lists(self, rounds=1):
        """The scheduler's running and waiting jobs, after some round trips to both of its modules."""
        for _ in range(rounds):
            self.flux.rpc(f"{RESOURCE}.params")
            queues = self.flux.rpc(f"{QMANAGER}.stats-get")["queues"]
        running = [job for _, queue in sorted(queues.items()) for job in queue["scheduled_queues"]["running"]]
        waiting = [job for queue in queues.values() for jobs in queue["pending_queues"].values() for job in jobs]
        return [parse_fluid(job) for job in running], [parse_fluid(job) for job in waiting]

    def known(self):
        running, waiting = self.lists()
        return running + waiting

    def observe(self, step):
        # Fluxion's two modules exchange a message per job; the embedded scheduler finishes a pass before it answers.
        running, waiting = self.lists(1 if self.flux.settings.broker == "embedded" else 2 * len(self.waiting) + 4)
        for job in [self.flux.job(jobid) for jobid in running]:
            if job in self.waiting:
                selection = job.wait_event("alloc")["context"]["annotations"]["sched"]["selection_type"]
                resources = ResourceSet.decode(json.loads(self.flux.client.jobs.lookup(job, "R")["R"]))
                self.trace.append(f"{step}: job {self.jobs.index(job)} {selection} {resources.summary()}")
                self.waiting.remove(job)
                self.running.append(job)
        for job in [job for job in self.waiting if job.id not in waiting]:
            self.trace.append(f"{step}: job {self.jobs.index(job)} {job.wait().exception[2]}")
            self.waiting.remove(job)


def play(cases, broker):
    """Yield the trace of each case: a seed, a queue policy and a match policy."""
    for number, group in itertools.groupby(cases, lambda case: case[0] // SEEDS_PER_CLUSTER):
        settings = cluster(number)
        settings["conf"][QMANAGER] = {}
        with pytest_flux.start(broker=broker, timeout=300, exit_timeout=300, **settings) as flux:
            for case in group:
                flux.rpc("job-manager.queue-start", {"all": True, "start": True})
                yield Run(flux, *case).play()


def name_of(case):
    return " ".join(map(str, case))


def case_of(name):
    seed, *policies = name.split()
    return int(seed), *policies


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flux", default="system", help="the flux command of a Flux with Fluxion")
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=240, help="the number of workloads")
    parser.add_argument("--other-policies", action="store_true", help="hybrid, conservative, high, lonode, ...")
    parser.add_argument("--record", type=Path, help="a JSON file for Fluxion's traces")
    options = parser.parse_args()
    policies = OTHER_POLICIES if options.other_policies else POLICIES
    cases = [(seed, *policies[seed % len(policies)]) for seed in range(options.first, options.first + options.count)]
    recorded = json.loads(options.record.read_text()) if options.record and options.record.exists() else {}
    missing = [case for case in cases if name_of(case) not in recorded]
    for case, trace in zip(missing, play(missing, options.flux), strict=True):
        recorded[name_of(case)] = trace
        if options.record:
            options.record.write_text(json.dumps(recorded, indent=1) + "\n")
    same, total = collections.Counter(), collections.Counter()
    for case, ours in zip(cases, play(cases, "embedded"), strict=True):
        theirs = recorded[name_of(case)]
        total[case[1:]] += 1
        same[case[1:]] += ours == theirs
        for our, their in itertools.zip_longest(ours, theirs):
            if our != their:
                print(f"{name_of(case)}: first difference\n  embedded: {our}\n  Fluxion:  {their}")
                break
    for policy in total:
        print(f"{name_of(policy):24} {same[policy]} of {total[policy]} identical")
    decisions = sum(len(recorded[name_of(case)]) for case in cases)
    print(f"{'all':24} {same.total()} of {total.total()} identical ({decisions} decisions)")
    return 0 if same.total() >= 0.95 * total.total() else 1


if __name__ == "__main__":
    sys.exit(main())
