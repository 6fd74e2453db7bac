"""Replay 100,000 jobs under each policy, beside an independent simulator (AccaSim, from PyPI).

Run as ``python -m benchmarks.replay [--jobs N] [--nodes N] [--accasim PYTHON] [--policies ...] [TRACE]``; ``PYTHON``
is that of a virtual environment with ``accasim``. On more than 128 nodes, jobs come as much closer together.

``--overload`` instead compares 10,000 and 40,000 jobs that arrive faster than the cluster can run them.

Without ``TRACE`` (Standard Workload Format) the jobs are those of Lublin and Feitelson's model ("The workload on
parallel supercomputers", J. Parallel Distrib. Comput. 63(11), 2003), with the published parameters for jobs of one
kind and a fixed seed. The model has no time limits. They are one to five times the runtime, evenly distributed, as in
Mu'alem and Feitelson's paper about EASY.

AccaSim's FIFO is our fcfs, to the second. Its EASY (version 1.1.3, ``scheduler_class.py``) is not what the papers
call so, in two ways:

* The start of the first job that must wait is calculated once. If jobs end early, the job waits nevertheless.
* It hands an empty list of reserved nodes to the allocator, which thus refuses no candidate. Whatever fits is
  started, although it may delay the first job.

So there is a third column: AccaSim's machinery, with a policy that reserves anew in each pass, and keeps to it. That
is our ``easy``. AccaSim has no conservative backfill.
"""

from __future__ import annotations

import argparse
import math
import os
import random
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial

from pytest_flux.embedded.traces.api import replay
from pytest_flux.embedded.traces.files import read_trace
from pytest_flux.embedded.traces.job import ReplayedJob, TraceJob
from pytest_flux.embedded.traces.result import Replay

_NODES = 128
_SEED = 2003

# The model's parameters, by the names that they have in the paper.
_SERIAL, _POWER_OF_2 = 0.244, 0.576
_SIZE_LOW, _SIZE_MEDIUM, _SIZE_HIGH, _SIZE_SPLIT = 0.8, 4.5, 7.0, 0.86
_SHORT, _LONG, _SHARE = (4.2, 0.94), (312.0, 0.03), (-0.0054, 0.78)
_ARRIVAL = (10.2303 * 1.0225, 0.4871)
_DAY = (8.1737, 3.9631)
_SLOTS, _SLOT = 48, 1800.0
_FIRST_SLOT = 11
_LONGEST, _LONGEST_PAUSE = 12.0, 13.0


def _gamma_below(source: random.Random, shape: float, scale: float, most: float) -> float:
    while (value := source.gammavariate(shape, scale)) > most:
        pass
    return value


def _weights() -> list[float]:
    """How many jobs arrive in each half hour of the day, relative to the mean."""
    shape, scale = _DAY
    weights = [0.0] * _SLOTS
    for place in range(_FIRST_SLOT, _FIRST_SLOT + _SLOTS):
        weights[place % _SLOTS] = place ** (shape - 1) * math.exp(-place / scale)
    mean = sum(weights) / _SLOTS
    return [weight / mean for weight in weights]


def lublin(count: int, seed: int = _SEED) -> Iterator[TraceJob]:
    """Jobs of the model for 128 processors."""
    source = random.Random(seed)
    weights = _weights()
    now = 0.0
    for number in range(1, count + 1):
        # The pause is for a mean half hour; in a busy one it is shorter.
        pause = math.exp(_gamma_below(source, *_ARRIVAL, _LONGEST_PAUSE))
        while pause > (left := (_SLOT - now % _SLOT) * weights[int(now // _SLOT) % _SLOTS]):
            pause -= left
            now += _SLOT - now % _SLOT
        now += pause / weights[int(now // _SLOT) % _SLOTS]
        size = 1
        kind = source.random()
        if kind > _SERIAL:
            is_small = source.random() <= _SIZE_SPLIT
            bounds = (_SIZE_LOW, _SIZE_MEDIUM) if is_small else (_SIZE_MEDIUM, _SIZE_HIGH)
            exponent = source.uniform(*bounds)
            size = round(2 ** (round(exponent) if kind <= _SERIAL + _POWER_OF_2 else exponent))
        share = min(max(_SHARE[0] * size + _SHARE[1], 0.0), 1.0)
        gamma = _SHORT if source.random() <= share else _LONG
        runtime = max(1, int(math.exp(_gamma_below(source, *gamma, _LONGEST))))
        limit = int(runtime * source.uniform(1.0, 5.0)) or 1
        yield TraceJob(str(number), float(int(now)), float(runtime), size, float(limit))


# What runs in the other Python: it prints name and start of each job.
_ACCASIM = r"""
import collections, collections.abc, json, sys, tempfile
from copy import deepcopy
# It was written for Python 3.9 and before.
collections.Mapping = collections.abc.Mapping
from accasim.base.allocator_class import FirstFit
from accasim.base.scheduler_class import EASYBackfilling, FirstInFirstOut
from accasim.base.simulator_class import Simulator

class Published(EASYBackfilling):
    def scheduling_method(self, now, queued, jobs):
        if not self.allocator_rm_set:
            self.nonauto_allocator.set_resource_manager(self.resource_manager)
            self.allocator_rm_set = True
        free = self.resource_manager.current_availability
        self.nonauto_allocator.set_resources(free)
        begun, place = self._try_fifo_allocation(queued, now)
        if place is None:
            return begun, []
        head, begun = queued[place], begun[:place]
        begin, _ = self._calculate_slot(now, deepcopy(free), list(begun), None, head, jobs)
        running = [(jobs[name].start_time + jobs[name].expected_duration, jobs[name].requested_nodes)
                   for name in self.resource_manager.current_allocations]
        running += [(now + jobs[name].expected_duration, jobs[name].requested_nodes) for _, name, _ in begun]
        extra = len(self.resource_manager.node_names) - sum(n for _, n in running) - head.requested_nodes
        extra += sum(nodes for end, nodes in running if end <= begin)
        begun.append((None, head.id, []))
        for job in queued[place + 1:]:
            is_short = now + job.expected_duration <= begin
            found = (None, job.id, [])
            if is_short or job.requested_nodes <= extra:
                found = self.nonauto_allocator.allocating_method(job, now, skip=False)
            if found[2] and not is_short:
                extra -= job.requested_nodes
            begun.append(found)
        return begun, []

policy, trace, nodes = sys.argv[1:]
with tempfile.TemporaryDirectory() as folder:
    config = f"{folder}/config.json"
    with open(config, "w") as file:
        json.dump({"groups": {"g": {"core": 1}}, "resources": {"g": int(nodes)}}, file)
    made = {"fcfs": FirstInFirstOut, "easy": EASYBackfilling, "published": Published}[policy](FirstFit())
    attributes = {"id": ("id", "str"), "start": ("start_time", "str"), "end": ("end_time", "str")}
    simulator = Simulator(trace, config, made, RESULTS_FOLDER_PATH=folder, statistics_output=False,
        show_statistics=False, LOG_LEVEL="ERROR",
        SCHEDULE_OUTPUT={"format": "{id} {start} {end}", "attributes": attributes})
    (path,) = simulator.start_simulation().values()
    sys.stdout.write("\n" + open(path).read())
"""


def _write_swf(jobs: list[TraceJob], path: str) -> None:
    with open(path, "w") as file:
        for job in jobs:
            fields = [job.name, int(job.submit), -1, int(job.runtime), job.processors, -1, -1, job.processors]
            fields += [int(job.limit), -1, 1, 1, 1, 1, 1, 1, -1, -1]
            file.write(" ".join(map(str, fields)) + "\n")


def simulate(python: str, policy: str, jobs: list[TraceJob], nodes: int) -> Replay:
    """Let AccaSim do the same."""
    with tempfile.TemporaryDirectory() as folder:
        trace = os.path.join(folder, "trace.swf")
        _write_swf(jobs, trace)
        command = [python, "-c", _ACCASIM, policy, trace, str(nodes)]
        done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True)
    begun = {
        name: float(begin)
        for name, begin, _ in (line.split() for line in done.stdout.split("\n") if line[:1].isdigit())
    }
    ended = [
        ReplayedJob(
            job.name, job.user, job.processors, job.limit, job.submit, begun[job.name], begun[job.name] + job.runtime
        )
        for job in jobs
    ]
    return Replay(ended, [], nodes)


def _cpu() -> float:
    """Seconds of processor time that this process and its children have used."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN)]
    return sum(each.ru_utime + each.ru_stime for each in used)


def _show(policy: str, who: str, run: Callable[[], Replay]) -> None:
    began, before = time.perf_counter(), _cpu()
    result = run()
    took, used = time.perf_counter() - began, _cpu() - before
    summary = result.summary()
    print(
        f"{policy} | {who} | {summary['jobs']} | {summary['wait']:.1f} s | {summary['bounded_slowdown']:.3f} | "
        f"{summary['utilisation']:.4f} | {summary['makespan'] / 86400:.3f} d | {took:.1f} s | {used:.1f} s",
        flush=True,
    )


def jobs_of_many_users(count: int) -> list[TraceJob]:
    """Jobs of the model, spread over 50 users and three queues."""
    source = random.Random(_SEED)
    return [job._replace(user=f"u{source.randrange(50)}", queue=source.choice("abc")) for job in lublin(count)]


def overload(policies: list[str]) -> None:
    """Print the CPU time for 10,000 and 40,000 jobs of 50 users, submitted 2.5 times as fast as in the model."""
    jobs = jobs_of_many_users(40_000)
    limits = {"a": {"jobs": 3}, "b": {"processors": 64}}
    print("policy | rules | 10,000 jobs | 40,000 jobs | ratio")
    # Unlimited conservative backfill plans the whole queue in each pass, and would take hours here.
    depths = {"fcfs": ["unlimited"], "easy": ["unlimited", 32], "conservative": [32]}
    for policy, depth in ((name, each) for name in policies for each in depths[name]):
        for name, rules in (("none", {}), ("fair share", {"priority": "fair-share"}), ("limits", {"limits": limits})):
            took = []
            for count in (10_000, 40_000):
                before = _cpu()
                replay(jobs[:count], _NODES, policy=policy, spacing=0.4, depth=depth, **rules)
                took.append(_cpu() - before)
            ratio = took[1] / took[0]
            print(f"{policy}, depth {depth} | {name} | {took[0]:.1f} s | {took[1]:.1f} s | {ratio:.1f}", flush=True)


def main() -> int:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trace", nargs="?", metavar="TRACE")
    parser.add_argument("--jobs", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=_NODES)
    parser.add_argument("--accasim", metavar="PYTHON", help="the Python that has accasim")
    parser.add_argument("--policies", nargs="+", default=["fcfs", "easy", "conservative"])
    parser.add_argument("--overload", action="store_true")
    arguments = parser.parse_args()
    if arguments.overload:
        overload(arguments.policies)
        return 0
    jobs = read_trace(arguments.trace)[: arguments.jobs] if arguments.trace else list(lublin(arguments.jobs))
    nodes = arguments.nodes
    jobs = [job._replace(submit=float(job.submit * _NODES // nodes)) for job in jobs]
    print("policy | by | jobs | mean wait | bounded slowdown | utilisation | makespan | took | processor time")
    for policy in arguments.policies:
        _show(policy, "pytest-flux", partial(replay, jobs, nodes, policy=policy))
        others = {"fcfs": ["fcfs"], "easy": ["easy", "published"]}.get(policy, [])
        for other in others if arguments.accasim else []:
            name = "AccaSim, as published" if other == "published" else "AccaSim"
            _show(policy, name, partial(simulate, arguments.accasim, other, jobs, nodes))
    print(f"most memory: {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10} MiB")
    return 0


if __name__ == "__main__":
    sys.exit(main())
