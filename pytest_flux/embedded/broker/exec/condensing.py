"""Run large jobs on fake nodes with few processes.

A job of 1,000 nodes and 96,000 tasks cannot have a process for each task. For two kinds of commands it need not:

* The tasks of a stand-in all do the same, except those whose ranks the test has singled out. So only these ranks get
  a process, and one more that represents all others. That does not hold for a stand-in with ``exec=``.
* A nested instance needs only its rank 0, which treats the other nodes as fake nodes (``boot/condensed.py``).

Such a job is *condensed*. Its R, task map, environment and exit status are those of the whole job, and losing any of
its nodes has the usual effect. Nodes without a process have no job shell.
"""

from __future__ import annotations

import os
import re
from itertools import count
from typing import Any

from pytest_flux.embedded.broker.exec.job_path import prefer_stand_ins
from pytest_flux.embedded.broker.exec.options import shell_options
from pytest_flux.embedded.broker.exec.placement import Placement
from pytest_flux.embedded.broker.exec.task_command import program_of, with_path_stand_in
from pytest_flux.environment.stand_ins.links import find_executable
from pytest_flux.environment.stand_ins.shell_list import add_late_stand_ins
from pytest_flux.environment.stand_ins.stand_in import ALL_RANKS, RANKS_SUFFIX
from pytest_flux.protocol.json_value import value_at

_TAG_OF_TASK_OR_NODE = r"\{\{(task|node\.|tmpdir)"


def starts_instance(jobspec: dict[str, Any]) -> bool:
    """Whether the tasks of a job are the brokers of a nested instance."""
    program, *arguments = jobspec["tasks"][0]["command"]
    return os.path.basename(program) == "flux" and arguments[:1] in (["broker"], ["start"])


def representatives(
    jobspec: dict[str, Any], placement: Placement, job_id: int = 0, rundir: str = ""
) -> tuple[int, ...]:
    """Return the ranks of the tasks that suffice to run a job; empty if the job needs all its tasks."""
    command = jobspec["tasks"][0]["command"]
    first_of_leader = placement.tasks(0)[:1]
    if starts_instance(jobspec):
        # With a test size, each task is an instance of its own.
        is_test_mode = command[1] == "start" and any(word.startswith(("-s", "--test")) for word in command[2:])
        has_broker_per_node = placement.ntasks == len(placement.ranks) and first_of_leader == [0]
        return (0,) if has_broker_per_node and not is_test_mode else ()
    templates = [command, value_at(shell_options(jobspec), "output")]
    special = None if re.search(_TAG_OF_TASK_OR_NODE, repr(templates)) else _special_ranks(jobspec, job_id, rundir)
    if special is None:
        return ()
    ordinary = next(rank for rank in count() if rank not in special)
    return tuple(sorted(rank for rank in {0, ordinary, *first_of_leader, *special} if rank < placement.ntasks))


def _special_ranks(jobspec: dict[str, Any], job_id: int, rundir: str) -> set[int] | None:
    """The ranks with a behavior of their own, if the job's command is a stand-in whose other tasks are alike."""
    system = jobspec["attributes"].get("system", {})
    cwd, given = str(system.get("cwd") or ""), system.get("environment")
    environ = {name: str(value) for name, value in given.items()} if isinstance(given, dict) else {}
    add_late_stand_ins(environ, job_id, rundir)
    prefer_stand_ins(environ, jobspec["tasks"][0]["command"][0], cwd)
    program = program_of(with_path_stand_in(jobspec["tasks"][0]["command"], environ, cwd))
    places = [""] if "/" in program else environ.get("PATH", os.defpath).split(os.pathsep)
    for place in places:
        path = os.path.join(cwd, place, program)
        try:
            if os.access(path, os.X_OK) and os.path.isfile(path):
                with open((find_executable(path) or os.path.realpath(path)) + RANKS_SUFFIX, "rb") as file:
                    ranks = file.read()
                return None if ranks == ALL_RANKS else set(map(int, ranks.split()))
        except OSError, ValueError:
            return None
    return None
