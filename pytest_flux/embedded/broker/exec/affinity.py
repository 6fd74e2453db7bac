"""The processors of each task: the shell option ``cpu-affinity``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

from pytest_flux.embedded.broker.exec.options import (
    ERROR,
    ShellFailure,
    plugin_failure,
)
from pytest_flux.protocol.idset import decode_idset, encode_idset
from pytest_flux.protocol.limits import MAX_CORES, Budget, LimitError, check_limit
from pytest_flux.protocol.resource_set import Node, ids_of

Cpus = frozenset[int]


class Choice(NamedTuple):
    """The option ``cpu-affinity``. With ``tells``, the binding is logged; with ``is_dry``, it is not applied."""

    option: str
    is_verbose: bool = False
    is_dry: bool = False

    @property
    def is_per_task(self) -> bool:
        """Whether each task gets its own processors."""
        return self.option == "per-task" or self.option.startswith("map:")


def affinity_choice(options: dict[str, Any]) -> Choice:
    """Read the option ``cpu-affinity``. Its first words may be ``verbose`` and ``dry-run``."""
    option = options.get("cpu-affinity", "on")
    if not isinstance(option, str):
        return Choice("on")
    is_verbose = is_dry = False
    while option.startswith(("verbose", "dry-run")):
        is_verbose = True
        is_dry |= option.startswith("dry-run")
        # ``verbose`` and ``dry-run`` both have seven characters.
        option = option[7:].removeprefix(",")
    return Choice(option, is_verbose and option != "off", is_dry)


def affinity_warnings(options: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield each option that is ignored because its value is not text, with flux-core's message about it."""
    for name, text in (
        ("cpu-affinity", "cpu-affinity: invalid option: on"),
        ("gpu-affinity", "Failed to get gpu-affinity shell option, ignoring"),
    ):
        if not isinstance(options.get(name, ""), str):
            yield name, text


def processors(node: Node, cores: Sequence[Cpus]) -> Cpus:
    """The processors of a node's cores. LookupError if this machine does not have all of these cores."""
    return frozenset().union(*(cores[core] for core in ids_of(node.cores)))


def describe_affinity(
    choice: Choice, mine: Cpus, bound: Sequence[Cpus | None], ranks: Sequence[int]
) -> Iterator[str]:
    """The lines to log about the binding of tasks to processors."""
    if choice.is_verbose:
        yield f"cpus: {encode_idset(mine)}"
        for rank, cpus in zip(ranks, bound, strict=True):
            if choice.is_per_task and cpus is not None:
                yield f"task {rank}: cpus: {encode_idset(cpus)}"


def describe_fake_affinity(choice: Choice, node: Node, ranks: Sequence[int]) -> Iterator[str]:
    """Like :func:`describe_affinity`, for a node with one CPU per core. Raises ShellFailure for an invalid map."""
    cores = ids_of(node.cores)
    if choice.option.startswith("map:"):
        bound = cpu_map(choice.option[4:], len(ranks))
    else:
        bound = distribute_cores([Cpus({core}) for core in cores], len(ranks))
    return describe_affinity(choice, Cpus(cores), bound, ranks)


def bind_tasks(choice: Choice, node: Node, cores: Sequence[Cpus], ntasks: int) -> list[Cpus | None]:
    """The processors to which each task is bound; None for tasks that are not bound.

    ``cores`` are the processors of each core of this machine. Raises LookupError if this machine does not have all
    cores of ``node``, so that tasks cannot be bound.
    """
    option = choice.option
    if option == "off":
        return [None] * ntasks
    everything = processors(node, cores)
    if option == "per-task":
        return list(distribute_cores([cores[core] for core in ids_of(node.cores)], ntasks))
    if option.startswith("map:"):
        # As hwloc does, ignore a set if this broker may not use all its processors. Some may belong to other jobs of
        # the enclosing instance.
        usable = frozenset[int]().union(*cores)
        return [cpus if cpus <= usable else everything for cpus in cpu_map(option[4:], ntasks)]
    return [everything] * ntasks


def distribute_cores(cores: Sequence[Cpus], ntasks: int) -> list[Cpus]:
    """Distribute cores over tasks evenly and in order, at least one core per task (hwloc_distrib)."""
    total = sum(map(len, cores))
    sets: list[Cpus] = []
    given = 0
    for core in cores:
        weight = len(core)
        chunk = _share(given + weight, ntasks, total) - _share(given, ntasks, total)
        if chunk:
            sets.extend([core] * chunk)
        elif sets:
            sets[-1] |= core
        given += weight
    return sets


def _share(weight: int, ntasks: int, total: int) -> int:
    return (weight * ntasks + total - 1) // total


def cpu_map(text: str, ntasks: int) -> list[Cpus]:
    """Parse sets of processors, separated by semicolons, in any notation of hwloc. Return one set for each task.

    If there are more tasks than sets, the sets are repeated in order.
    """
    budget = Budget("cpus in sets", MAX_CORES)
    sets = []
    for part in filter(None, text.split(";")):
        cpus = _cpu_set(part, budget)
        if not cpus:
            raise _affinity_failure(f"cpuset {part} contains no cores or is invalid")
        sets.append(cpus)
    if not sets:
        raise _affinity_failure(f"no cpusets found in affinity list {text}")
    return [sets[index % len(sets)] for index in range(ntasks)]


def _affinity_failure(text: str) -> ShellFailure:
    return plugin_failure("cpu-affinity", (ERROR, text, "cpu-affinity"))


def _cpu_set(text: str, budget: Budget) -> Cpus:
    cpus: set[int] = set()
    words = text.split(",")
    try:
        if text.startswith("0x"):
            check_limit("words of a mask", len(words), MAX_CORES // 32)
            mask = 0
            for word in words:
                mask = mask << 32 | int(word, 16)
            cpus.update(ids_of(mask))
            budget.spend(len(cpus) + 1)
        else:
            # Unlike in an idset, the ids may be in any order.
            for word in words:
                ids = decode_idset(word, limit=MAX_CORES - budget.spent)
                budget.spend(len(ids) + 1)
                cpus.update(ids)
    except LimitError as error:
        raise _affinity_failure(f"cpuset {text[:80]} is too large: {error}") from None
    except ValueError:
        return frozenset()
    return frozenset(cpus)
