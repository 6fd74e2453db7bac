"""Find the instance, the job and the task that a stand-in process belongs to."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pytest_flux.client.control_connection import connect
from pytest_flux.client.own_requests import own_requests
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.proctable import decode_hostpids
from pytest_flux.system.process_table import name_of, parent_of
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_SHELL, _BROKER = "flux-shell", "flux-broker"
_EXEC_LOG = "guest.exec.eventlog"


class Origin(NamedTuple):
    """``jobs`` has the ids that lead from the test's instance to the innermost job. ``rank`` is that of the task.

    If the tested code has started its own instance, the test cannot read the jobs of that. ``unknown_job`` then has
    its rundir and the id of the task's job, and ``jobs`` leads to the job in which it runs, if any.
    """

    jobs: tuple[int, ...] = ()
    rank: int | None = None
    unknown_job: tuple[str, int] | None = None


class Origins:
    """Finds origins within the instance at ``uri``. Not thread-safe."""

    def __init__(self, uri: str, rundir: str, timeout: float) -> None:
        self._uri = uri
        self._rundir = rundir
        self._timeout = timeout
        self._paths: dict[str, tuple[int, ...] | None] = {}
        self._rundirs: dict[str, str] = {}
        self._ranks: dict[tuple[str, int], dict[int, int]] = {}

    def has_address(self, env: Mapping[str, str]) -> bool:
        """Whether an environment leads to this instance, or to one inside its jobs."""
        return self._path_of(env.get("FLUX_URI", "")) is not None

    def find(self, env: Mapping[str, str], pid: int) -> Origin:
        """Return the origin of the process ``pid``, from its environment or else from its ancestors."""
        uri, rank = env.get("FLUX_URI", ""), env.get("FLUX_TASK_RANK", "")
        path = self._path_of(uri)
        # If pytest itself runs in a job, the tested code's subprocesses inherit the variables of that job.
        is_ours = env.get("FLUX_JOB_TMPDIR") != os.environ.get("FLUX_JOB_TMPDIR")
        is_task = is_ours and "FLUX_JOB_ID" in env and rank.isdecimal()
        if is_task and path is not None:
            return Origin((*path, parse_fluid(env["FLUX_JOB_ID"])), int(rank))
        origin = self._find_by_ancestors(path, pid)
        if is_task and uri in self._rundirs:
            return Origin(origin.jobs, int(rank), (self._rundirs[uri], parse_fluid(env["FLUX_JOB_ID"])))
        return origin

    def _find_by_ancestors(self, path: tuple[int, ...] | None, pid: int) -> Origin:
        ancestors = _list_ancestors(pid)
        starters = [name for name in map(name_of, ancestors) if name.startswith((_SHELL, _BROKER))]
        if _SHELL in (starters if path is None else starters[:1]):
            # A task has cleared its environment, or has started an instance of its own.
            with suppress(OSError):
                return self._find_task(self._uri, ancestors) or Origin(path or ())
        return Origin(path or ())

    def _path_of(self, uri: str) -> tuple[int, ...] | None:
        """The ids of the jobs that lead from the test's instance to the one at ``uri``; None if there is no way."""
        socket = uri.removeprefix("local://")
        if uri == self._uri or os.path.dirname(socket) == self._rundir:
            return ()
        if uri not in self._paths:
            self._paths[uri] = None
            with suppress(OSError):
                if uri.startswith("local://") and is_served(socket):
                    self._paths[uri] = self._ask_path(uri)
        return self._paths[uri]

    def _ask_path(self, uri: str) -> tuple[int, ...] | None:
        with connect(uri, self._timeout) as flux:
            # The brokers of an attached instance need not share a rundir.
            self._rundirs[uri] = flux.rpc("attr.get", {"name": "rundir"}, nodeid=0).get()["value"]
            if self._rundirs[uri] == self._rundir:
                return ()
            jobid, parent = parse_fluid(flux.getattr("jobid")), self._path_of(flux.getattr("parent-uri"))
        return None if parent is None else (*parent, jobid)

    @own_requests()
    def _find_task(self, uri: str, pids: Collection[int]) -> Origin | None:
        """Search the running jobs at ``uri``, and their jobs, for the innermost task among ``pids``."""
        with connect(uri, self._timeout) as flux:
            for job in flux.jobs.list(["annotations"], constraint={"states": ["running"]}):
                ranks = self._ranks_by_pid(flux, job["id"])
                for rank in (ranks[pid] for pid in pids if pid in ranks):
                    # The URI of a nested instance has the form ssh://HOST/PATH.
                    path = job.get("annotations", {}).get("user", {}).get("uri", "").split("/", 3)[3:]
                    inner = self._find_task(f"local:///{path[0]}", pids) if path else None
                    return Origin((job["id"], *inner.jobs), inner.rank) if inner else Origin((job["id"],), rank)
        return None

    def _ranks_by_pid(self, flux: Flux, jobid: int) -> dict[int, int]:
        key = flux.uri, jobid
        if key not in self._ranks:
            # Mock jobs have no shell, and other jobs may be starting or exiting.
            with suppress(OSError, ProtocolError):
                for event in decode_eventlog(flux.jobs.lookup(jobid, _EXEC_LOG)[_EXEC_LOG]):
                    if event["name"] == "shell.init":
                        shell = event["context"]
                        table = flux.rpc(f"{shell['service']}.proctable", nodeid=shell["leader-rank"]).get()
                        self._ranks[key] = {pid: rank for rank, (_, pid) in decode_hostpids(table).items()}
        return self._ranks.get(key, {})


def _list_ancestors(pid: int) -> list[int]:
    """A process and its ancestors, innermost first, up to this process."""
    found = []
    while pid > 1 and pid != os.getpid():
        found.append(pid)
        pid = parent_of(pid)
    return found
