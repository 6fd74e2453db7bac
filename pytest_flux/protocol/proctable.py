"""The process table of a job: which task is which process on which host (flux-core's shell/mpir).

Job shells send the table in response to ``<service>.proctable``. `flux job hostpids` and debuggers ask for it. The
table is an object of lists (hosts, process ids, ...). Each list has one entry for each task.

flux-core compresses these lists. A number is written as the difference to the previous one. ``[difference, n]`` means
that n further numbers follow, each larger by one; ``[difference, -n]`` means that the number is repeated n times. A
third number says how many more times the whole entry occurs. In a list of names, ``[prefix, numbers]`` stands for
names that consist of the prefix and one of the numbers; -1 means the prefix alone.

Embedded brokers send a simpler form, which all readers accept: plain names, and one difference for each number.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from itertools import islice, pairwise
from typing import Any, NamedTuple

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.limits import MAX_TASKS


class Process(NamedTuple):
    """One task: its rank in the job, the rank of its broker, its process id, and its fake node if any."""

    task: int
    rank: int
    pid: int
    host: str = ""


def encode_proctable(processes: Iterable[Process], executable: str) -> dict[str, Any]:
    """Return ``{hosts, executables, ids, pids, ranks}``.

    Unless they are on fake nodes, all processes run on this host, even if their brokers have other host names.
    """
    ordered = sorted(processes)
    host = os.uname().nodename
    return {
        "hosts": [process.host or host for process in ordered],
        "executables": [executable for _ in ordered],
        "ids": _differences([process.task for process in ordered]),
        "pids": _differences([process.pid for process in ordered]),
        "ranks": _differences([process.rank for process in ordered]),
    }


def _differences(numbers: list[int]) -> list[int]:
    return [second - first for first, second in pairwise([0, *numbers])]


def decode_hostpids(table: dict[str, Any]) -> dict[int, tuple[str, int]]:
    """Host and process id of each task. Raises ProtocolError."""
    try:
        columns = (_numbers(table["ids"]), _names(table["hosts"]), _numbers(table["pids"]))
        rows = list(islice(zip(*columns, strict=False), MAX_TASKS + 1))
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"process table: {error!r}") from None
    if len(rows) > MAX_TASKS:
        raise ProtocolError(f"process table: more than {MAX_TASKS} tasks")
    return {task: (host, pid) for task, host, pid in rows}


def _numbers(packed: list[Any]) -> Iterator[int]:
    last = 0
    for entry in packed:
        difference, more, again = (*entry, 0, 0)[:3] if isinstance(entry, list) else (entry, 0, 0)
        for _ in range(again + 1):
            last += difference
            yield last
            for _ in range(abs(more)):
                last += more > 0
                yield last


def _names(packed: list[Any]) -> Iterator[str]:
    for entry in packed:
        if isinstance(entry, str):
            yield entry
        else:
            prefix, numbers = entry
            for number in _numbers(numbers):
                yield f"{prefix}{number}" if number >= 0 else str(prefix)
