"""Decide which tasks run on which ranks, as flux-core's shell/rcalc.c does. The result is a task map (RFC 34)."""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.embedded.broker.exec.remapping import remap
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.idset import encode_idset
from pytest_flux.protocol.jobspec import jobspec_counts
from pytest_flux.protocol.limits import MAX_TASKS, check_limit
from pytest_flux.protocol.resource_set import ResourceSet, lowest, text_of
from pytest_flux.protocol.taskmap import Block, Taskmap


class Placement(NamedTuple):
    """The distribution of tasks: the broker ranks in the order of shells, and the tasks of each shell.

    ``resources`` are those to which tasks are bound; ``allocated`` are all resources in R. If
    ``condensed`` is not empty, only the tasks with these ranks get a process (see condensing.py).
    """

    resources: ResourceSet
    ranks: list[int]
    taskmap: Taskmap
    allocated: ResourceSet
    condensed: tuple[int, ...] = ()

    @property
    def ntasks(self) -> int:
        """The number of tasks in all shells."""
        return self.taskmap.ntasks

    def tasks(self, shell: int) -> list[int]:
        """The ranks of a shell's tasks."""
        return self.taskmap.tasks_of(shell)

    def started_tasks(self, shell: int) -> list[tuple[int, int]]:
        """The rank and the local id of each task of a shell that gets a process."""
        tasks = enumerate(self.tasks(shell))
        return [(rank, index) for index, rank in tasks if not self.condensed or rank in self.condensed]

    def describe(self, shell: int, hostname: str) -> dict[str, Any]:
        """Describe a shell's node, as flux-core's flux_shell_get_rank_info(3) does."""
        node = self.resources.nodes[self.ranks[shell]]
        tasks = self.tasks(shell)
        return {
            "id": shell,
            "name": hostname,
            "broker_rank": self.ranks[shell],
            "ntasks": len(tasks),
            "taskids": encode_idset(tasks),
            "resources": {
                # As flux-core does, report all allocated cores, even if the job uses fewer.
                "ncores": self.allocated.nodes[self.ranks[shell]].cores.bit_count(),
                "cores": text_of(node.cores),
                "gpus": text_of(node.gpus),
            },
        }


class LimitExceeded(ShellFailure):
    """The job could run on a cluster, but is too large for one machine."""


def place(
    jobspec: dict[str, Any], resources: ResourceSet, options: dict[str, Any], *, limit: int = MAX_TASKS
) -> Placement:
    """Distribute a job's tasks. ShellFailure if that is impossible, LimitExceeded for more than ``limit``."""
    ranks = list(resources)
    if not ranks:
        raise ShellFailure("R has no ranks")
    counts = _per_resource(options, resources) or _spread(jobspec, resources, limit)
    if not all(counts):
        raise ShellFailure(f"error distributing {sum(counts)} tasks over R")
    _check_tasks(sum(counts), limit)
    if len(set(counts)) == 1:
        taskmap = Taskmap([Block(0, len(counts), counts[0])])
    else:
        taskmap = Taskmap.compact(Block(shell, 1, count) for shell, count in enumerate(counts))
    taskmap = remap(taskmap, jobspec, options, resources.hosts)
    return Placement(_adjusted(jobspec, resources, options, taskmap.counts()), ranks, taskmap, resources)


def _adjusted(
    jobspec: dict[str, Any], resources: ResourceSet, options: dict[str, Any], counts: list[int]
) -> ResourceSet:
    """The resources, except those of slots that have no task."""
    try:
        asked = jobspec_counts(jobspec)
    except ProtocolError, KeyError, TypeError, ValueError:
        return resources
    if asked.nnodes < 2 or asked.exclusive or isinstance(options.get("per-resource"), dict):
        return resources
    slots = slot_count(jobspec, resources)
    if slots <= sum(counts):
        return resources
    # A slot is a share of the allocation, which exceeds the request under a node-exclusive policy.
    cores, gpus = resources.count("core") // slots, resources.count("gpu") // slots
    nodes = {
        rank: node._replace(cores=lowest(node.cores, count * cores), gpus=lowest(node.gpus, count * gpus))
        for (rank, node), count in zip(resources.nodes.items(), counts, strict=True)
    }
    return ResourceSet(nodes, nslots=resources.nslots, expiration=resources.expiration)


def slot_count(jobspec: dict[str, Any], resources: ResourceSet) -> int:
    """The number of slots, from R. If the scheduler has left it out of R, it is computed."""
    if resources.nslots > 0:
        return resources.nslots

    def walk(vertices: object, nodes: bool) -> int:
        if not isinstance(vertices, list):
            return 0
        for vertex in vertices:
            if vertex.get("type") == "slot":
                return int(vertex["count"]) * (len(resources) if nodes else 1)
            if found := walk(vertex.get("with"), nodes or vertex.get("type") == "node"):
                return found
        return 0

    found = walk(jobspec.get("resources"), False)
    if not found:
        raise ShellFailure("error parsing jobspec: Missing slot resource")
    return found


def _spread(jobspec: dict[str, Any], resources: ResourceSet, limit: int) -> list[int]:
    slots = slot_count(jobspec, resources)
    count = jobspec["tasks"][0]["count"]
    if "total" in count:
        tasks = int(count["total"])
    elif count.get("per_slot") == 1:
        tasks = slots
    else:
        raise ShellFailure(f"error parsing jobspec: per_slot count: expected 1 got {count.get('per_slot')}")
    cores = [node.cores.bit_count() for node in resources.nodes.values()]
    size = sum(cores) // slots or sum(cores) // tasks
    _check_tasks(tasks, limit)
    return _deal(cores, min(size, *cores), tasks)


def _check_tasks(count: int, limit: int) -> None:
    try:
        check_limit("tasks of a job", count, limit)
    except ProtocolError as error:
        raise LimitExceeded(str(error)) from None


def _deal(cores: list[int], size: int, tasks: int) -> list[int]:
    """Distribute tasks over nodes one by one, the largest node first. When all are full, begin another round."""
    if size <= 0 or tasks <= 0:
        raise ShellFailure(f"error distributing {tasks} tasks over R")
    if len(set(cores)) == 1:
        each, extra = divmod(tasks, len(cores))
        return [each + 1] * extra + [each] * (len(cores) - extra)
    rounds = max(0, tasks // sum(free // size for free in cores) - 1)
    # Compute all complete rounds in one step, because each complete round fills all nodes.
    counts = [rounds * (free // size) for free in cores]
    tasks -= sum(counts)
    left: deque[tuple[int, int]] = deque()
    while tasks:
        if not left:
            order = sorted(range(len(cores)), key=lambda index: -cores[index])
            left = deque((index, cores[index]) for index in order)
        index, free = left.popleft()
        if free >= size:
            counts[index] += 1
            tasks -= 1
            left.append((index, free - size))
    return counts


def _per_resource(options: dict[str, Any], resources: ResourceSet) -> list[int]:
    wanted = options.get("per-resource")
    if not isinstance(wanted, dict):
        return []
    kind, count = wanted.get("type"), wanted.get("count", 1)
    if not isinstance(count, int) or count <= 0:
        raise ShellFailure("error parsing jobspec: per-resource.count must be > 0")
    if kind == "node":
        return [count] * len(resources)
    if kind == "core":
        return [count * node.cores.bit_count() for node in resources.nodes.values()]
    raise ShellFailure(f"error distributing {count} tasks per-{kind} over R")
