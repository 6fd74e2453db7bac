"""Collect everything that the page shows from an instance, before the instance ends.

Parts of an instance may not answer: ranks are dead, the personality has no jobs, a broker is stopped. So each request
may fail by itself, all of them share one time limit, and ``notes`` has a line for each failure. Requests to many
ranks are sent at once: the total time is that of the slowest answer, not the sum.
"""

from __future__ import annotations

import errno
import json
import shlex
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from pytest_flux.client.handle import Flux, own_time
from pytest_flux.client.story import tell
from pytest_flux.protocol.duration import parse_starttime
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist
from pytest_flux.protocol.job_request import command_of, script_of
from pytest_flux.protocol.job_state import ACTIVE, result_name, state_name
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.stdlog import LOG_INFO, decode_entry
from pytest_flux.protocol.wait_status import exit_code
from pytest_flux.system.unpatched import time

TIMES = ("t_submit", "t_depend", "t_priority", "t_sched", "t_run", "t_cleanup", "t_inactive")
"""When a job entered each state, in the order of the states (RFC 21). The page relies on this order."""

_ATTRIBUTES = ("version", "rundir", "tbon.topo")
_FACTS = ("name", "queue", "ranks", "nodelist", "nnodes", "ncores", "ntasks", "urgency", "priority", "userid", "cwd")
_MOST_RANKS = 256
_MOST_STORIES = 100
_MOST_COMMANDS = 2000
_LONGEST_COMMAND = 300
_MOST_LINES = 20000
_TIMEOUT = 10.0
_STORY_TIMEOUT = 5.0
_FAILURES = (OSError, ProtocolError, LookupError, TypeError, ValueError)

ListJobs = Callable[[float], list[dict[str, Any]]]
"""Returns the attributes of the jobs to show, within a timeout. The default lists all jobs."""


class Collector:
    """Collects data from one instance. ``total_timeout``, in seconds, is the time limit for all requests together."""

    def __init__(self, flux: Flux, total_timeout: float = _TIMEOUT, list_jobs: ListJobs | None = None) -> None:
        self._list_jobs = list_jobs or (lambda timeout: flux.jobs.list(timeout=timeout))
        self._flux = flux
        self._deadline = time.monotonic() + total_timeout
        self.notes: list[str] = []

    def collect(self) -> dict[str, Any]:
        """Collect the data of the instance for the page: JSON, as ``page.js`` reads it."""
        size = self._ask("size", lambda: self._flux.size, 1)
        overlay = self._ask("overlay", self._overlay, [])
        nodes = self._nodes()
        jobs = self.jobs()
        # Ask for logs last: a stopped rank uses up the rest of the time limit.
        log = self._log(range(min(size, _MOST_RANKS)))
        if size > _MOST_RANKS:
            self.notes.append(f"log: only ranks below {_MOST_RANKS} are shown")
        return {
            "size": size,
            "attributes": {name: value for name in _ATTRIBUTES if (value := self._attribute(name)) is not None},
            "hosts": self._ask("hostlist", self._hosts, []),
            "nodes": nodes,
            "overlay": overlay,
            **jobs,
            "log": log,
            "notes": self.notes,
            "ended": self._now(),
        }

    def _now(self) -> float:
        """The time of the instance, to compare with the times of its jobs and logs."""
        times = own_times(self._flux, self._left())
        return time.time() if times is None else times[1]

    def _left(self) -> float:
        """Seconds until the time limit. Never 0, so that answers that have already arrived can be read."""
        return max(self._deadline - time.monotonic(), 0.05)

    def _ask(self, what: str, ask: Callable[[], Any], otherwise: Any) -> Any:  # noqa: ANN401 - by the question
        try:
            return ask()
        except _FAILURES as error:
            self.notes.append(f"{what}: {error}")
            return otherwise

    def _attribute(self, name: str) -> str | None:
        try:
            return str(self._flux.rpc("attr.get", {"name": name}).get(self._left())["value"])
        except _FAILURES:
            # Some attributes exist on one engine only.
            return None

    def _hosts(self) -> list[str]:
        answer = self._flux.rpc("attr.get", {"name": "hostlist"}).get(self._left())
        return list(decode_hostlist(str(answer["value"])))

    def _nodes(self) -> list[str]:
        """The host of each node, by rank. With fake nodes, there are more of them than brokers."""
        try:
            resources = ResourceSet.decode(self._flux.rpc("resource.status", nodeid=0).get(self._left())["R"])
        except _FAILURES:
            # Some personalities have no resources.
            return []
        nodes = resources.nodes
        return [nodes[rank].hostname if rank in nodes else "" for rank in range(max(nodes, default=-1) + 1)]

    # -- the overlay

    def _overlay(self) -> list[dict[str, Any]]:
        """The tree of brokers, parents first: ``{rank, parent, status}``, plus ``error`` if a rank was lost."""
        tree = self._flux.rpc("overlay.topology", {"rank": 0}, nodeid=0).get(self._left())
        brokers = list(_flatten(tree))
        # Each broker knows the state of its children. Ask all parents at once; lost ones do not answer.
        parents = [0, *{broker["parent"] for broker in brokers[1:]} - {0}]
        asked = [self._flux.rpc("overlay.health", {}, nodeid=rank) for rank in parents]
        known: dict[int, dict[str, Any]] = {}
        for rpc in asked:
            try:
                answer = rpc.get(self._left())
            except _FAILURES:
                continue
            known.update({child["rank"]: child for child in answer["children"]})
            known.setdefault(answer["rank"], answer)
        for broker in brokers:
            health = known.get(broker["rank"], {})
            broker["status"] = health.get("status", "unknown")
            if health.get("error"):
                broker["error"] = health["error"]
        return brokers

    # -- jobs

    def jobs(self) -> dict[str, Any]:
        """The jobs that the instance lists now, with a longer description of some of them."""
        listed = self._ask("job-list", lambda: self._list_jobs(self._left()), [])
        seen = self._now()
        rows = [row for job in listed if (row := _row(job, seen)) is not None]
        stories = self._stories(listed)
        self._ask("commands", lambda: self._add_commands(rows), None)
        return {"jobs": rows, "stories": stories}

    def _add_commands(self, rows: list[dict[str, Any]]) -> None:
        """Add the command to the rows, which job-list does not know. The table lists unsuccessful jobs first."""
        chosen = sorted(rows, key=lambda row: row.get("result") == "COMPLETED")[:_MOST_COMMANDS]
        requests = [{"id": int(row["number"]), "keys": ["jobspec"], "flags": 0} for row in chosen]
        for row, rpc in zip(chosen, [self._flux.rpc("job-info.lookup", each) for each in requests], strict=True):
            # The job may have been purged, or belong to another user.
            with suppress(FluxError):
                row["command"] = _command(json.loads(rpc.get(self._left())["jobspec"]))
        if len(chosen) < len(rows):
            self.notes.append(f"the commands of {len(chosen)} of {len(rows)} jobs were read")

    def _stories(self, listed: Iterable[dict[str, Any]]) -> dict[str, str]:
        """Descriptions, by id, of failed and active jobs. If time runs out, the latest jobs are missing."""
        told = [job for job in listed if job.get("success") is False or job["state"] & ACTIVE]
        told.sort(key=lambda job: float(job.get("t_submit", 0.0)))
        limit = time.monotonic() + min(self._left(), _STORY_TIMEOUT)
        stories = {}
        for job in told[:_MOST_STORIES]:
            if time.monotonic() > limit:
                break
            stories[f58(job["id"])] = tell(self._flux, job["id"], job)
        if len(stories) < len(told):
            self.notes.append(f"details of {len(stories)} of {len(told)} jobs that failed or are active were read")
        return stories

    # -- logs

    def _log(self, ranks: range) -> list[list[Any]]:
        """The logs of the ranks merged by time: ``[time, rank, level, name, text]``."""
        try:
            asked = [(rank, self._dmesg(rank)) for rank in ranks]
        except OSError as error:
            self.notes.append(f"log: {error}")
            return []
        lines: list[list[Any]] = []
        for rank, rpc in asked:
            lines += self._ask(f"log of rank {rank}", partial(self._entries, rank, rpc), [])
        lines.sort(key=lambda line: float(line[0] or 0))
        if len(lines) > _MOST_LINES:
            self.notes.append(f"log: the last {_MOST_LINES} of {len(lines)} lines")
        return lines[-_MOST_LINES:]

    def _dmesg(self, rank: int) -> Any:  # noqa: ANN401 - a call
        return self._flux.rpc("log.dmesg", {"follow": False, "nobacklog": False}, nodeid=rank, streaming=True)

    def _entries(self, rank: int, rpc: Any) -> list[list[Any]]:  # noqa: ANN401 - a call
        """The log of a rank, without the messages that rank 0 has received from other ranks."""
        lines: list[list[Any]] = []
        while True:
            try:
                text = rpc.get_text(self._left())
            except FluxError as error:
                if error.errnum != errno.ENODATA:
                    raise
                return lines
            try:
                entry = decode_entry(text)
            except ProtocolError:
                lines.append([None, rank, LOG_INFO, "", text])
                continue
            if entry.rank == str(rank):
                lines.append([_seconds(entry.timestamp), rank, entry.severity, entry.appname, entry.text])


def collect_jobs(flux: Flux, total_timeout: float = _TIMEOUT, list_jobs: ListJobs | None = None) -> dict[str, Any]:
    """Collect only the jobs of an instance. Does not raise OSError."""
    return Collector(flux, total_timeout, list_jobs).jobs()


def collect(flux: Flux, total_timeout: float = _TIMEOUT, list_jobs: ListJobs | None = None) -> dict[str, Any]:
    """Collect what a page shows of the instance that ``flux`` is connected to. Does not raise OSError."""
    return Collector(flux, total_timeout, list_jobs).collect()


def own_times(flux: Flux, total_timeout: float) -> tuple[float, float] | None:
    """The start time and the present time of an instance that has its own clock.

    None if the instance uses the system's time, or does not answer within ``total_timeout`` seconds.
    """
    try:
        now = own_time(flux, total_timeout)
        if now is None:
            return None
        started = flux.rpc("attr.get", {"name": "broker.starttime"}, nodeid=0).get(total_timeout)["value"]
        return parse_starttime(started), now
    except _FAILURES:
        return None


def facts(collected: dict[str, Any]) -> dict[str, str]:
    """The lines at the top of an instance's part of the page."""
    jobs = collected["jobs"]
    counts: dict[str, int] = {}
    for job in jobs:
        word = job.get("result", job["state"]).lower()
        counts[word] = counts.get(word, 0) + 1
    summary = ", ".join(f"{count} {word}" for word, count in counts.items())
    hosts = [host for host in collected.get("nodes", ()) if host]
    shape = {"size": str(collected["size"])}
    if hosts and hosts != collected["hosts"]:
        shape = {"nodes": f"{len(hosts)} ({encode_hostlist(hosts)[:_LONGEST_COMMAND]})", "brokers": shape["size"]}
    return {
        **shape,
        "jobs": f"{len(jobs)}{f' ({summary})' if jobs else ''}",
        **collected["attributes"],
    }


def moment(seconds: float) -> str:
    """Format a time in UTC."""
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(seconds))


def _flatten(tree: dict[str, Any]) -> Iterator[dict[str, Any]]:
    # Use a loop instead of recursion: a chain of brokers (tbon.topo=kary:1) can be very deep.
    waiting = [(tree, -1)]
    while waiting:
        node, parent = waiting.pop()
        yield {"rank": node["rank"], "parent": parent}
        waiting += [(child, node["rank"]) for child in reversed(node["children"])]


def _row(job: dict[str, Any], seen: float) -> dict[str, Any] | None:
    """A job in the form that the page reads, as of the time ``seen``.

    Ids are text, because they have 64 bits, and JavaScript's numbers only hold 53.
    """
    try:
        row: dict[str, Any] = {
            "id": f58(job["id"]),
            "number": str(job["id"]),
            "state": state_name(job["state"]),
            "times": [job.get(name) for name in TIMES],
            **{name: job[name] for name in _FACTS if job.get(name) not in (None, "")},
        }
        if "result" in job:
            row["result"] = result_name(job["result"])
        else:
            row["seen"] = seen
        if "waitstatus" in job:
            row["code"] = exit_code(job["waitstatus"])
        if job.get("exception_occurred"):
            row["exception"] = f"{job.get('exception_type', '')}: {job.get('exception_note', '')}".rstrip(": ")
    except _FAILURES:
        return None
    return row


def _command(jobspec: dict[str, Any]) -> str:
    """A job's command in one line. For a batch job, these are the lines of its script that are not comments."""
    script = script_of(jobspec)
    lines = [shlex.join(command_of(jobspec))] if script is None else map(str.strip, script.split("\n"))
    text = "; ".join(line for line in lines if line and not line.startswith("#"))
    return text if len(text) <= _LONGEST_COMMAND else f"{text[:_LONGEST_COMMAND]}[...]"


def _seconds(timestamp: str) -> float | None:
    """``2026-11-22T11:45:39.104527Z`` as seconds since the epoch."""
    from datetime import datetime, timezone

    try:
        return datetime.strptime(timestamp, "%Y-%m-%dT%H:%M:%S.%fZ").replace(tzinfo=timezone.utc).timestamp()
    except ValueError:
        return None
