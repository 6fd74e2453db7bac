"""Find the temporary directories of the batch jobs of an installed Flux, before their brokers are killed.

Each nested broker creates a rundir in TMPDIR, and rank 0 also a statedir. A directory is ours if a broker that
descends from this process names it, has generated its name, and would have removed it at an orderly exit. If the
broker does not answer, its directories stay.

Nested embedded brokers need none of this: see ``environment/temporary_rundir.py``.
"""

from __future__ import annotations

import re
from typing import Any

from pytest_flux.environment.ownership.rule import variable_of
from pytest_flux.launcher.directories.rundir import Rundir
from pytest_flux.launcher.directories.statedir import GENERATED_NAME, temporary_statedir
from pytest_flux.launcher.query import BrokerQuery
from pytest_flux.reactor.reactor import Reactor
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os

# The time, in seconds, that all brokers together get for their answers.
_TIMEOUT = 1.0


def ask_nested_brokers() -> list[Rundir]:
    """Return the temporary directories of the nested brokers among our descendants."""
    sockets = [(pid, path) for pid in process_table.descendants() if _is_nested(pid) for path in _sockets_of(pid)]
    if not sockets:
        return []
    reactor = Reactor()
    results: list[Rundir | None] = []

    def ask(pid: int, path: str, name: str) -> BrokerQuery:
        def take(answers: list[dict[str, Any]]) -> None:
            directory = temporary_statedir(answers)
            results.append(directory if directory is not None and _is_generated(pid, directory.path) else None)
            if len(results) == len(queries):
                reactor.stop()

        questions = (("attr.get", {"name": name}), ("attr.get", {"name": f"{name}-cleanup"}))
        return BrokerQuery(reactor, path, questions, take, interval=0.001)

    queries = [ask(pid, path, name) for pid, path in sockets for name in ("rundir", "statedir")]
    reactor.call_later(_TIMEOUT, reactor.stop)
    reactor.run()
    for query in queries:
        query.cancel()
    reactor.close()
    return [directory for directory in results if directory is not None]


def _is_nested(pid: int) -> bool:
    """Whether a process is a broker in a job, other than the job in which we ourselves may run."""
    outer = ("", os.environ.get("FLUX_JOB_TMPDIR"))
    return process_table.name_of(pid).startswith("flux-broker") and variable_of(pid, "FLUX_JOB_TMPDIR") not in outer


def _sockets_of(pid: int) -> set[str]:
    """The paths at which a broker accepts clients."""
    paths = process_table.socket_paths(pid)
    return {path for path in paths if os.path.basename(path).startswith("local") and _is_same_for(pid, path)}


def _is_generated(pid: int, path: str) -> bool:
    return bool(re.fullmatch(GENERATED_NAME, os.path.basename(path))) and _is_same_for(pid, path)


def _is_same_for(pid: int, path: str) -> bool:
    """Whether a path leads a process to the same file as us. In a container, it may not."""
    try:
        return os.path.isabs(path) and os.path.samefile(path, f"/proc/{pid}/root{path}")
    except OSError:
        return False
