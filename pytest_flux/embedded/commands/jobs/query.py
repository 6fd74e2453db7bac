"""Queries for jobs, with the filter options of `flux jobs`, `pgrep` and `watch`."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterable, Sequence

from pytest_flux.client.handle import instance_time, present_time
from pytest_flux.client.job_listing import list_jobs
from pytest_flux.embedded.commands.argument_values import integer, queue_names
from pytest_flux.embedded.commands.arguments import warn
from pytest_flux.embedded.commands.command import CommandError, Context, explain
from pytest_flux.embedded.commands.jobs.common import ANY_USER, user_argument
from pytest_flux.embedded.commands.jobs.job_record import JobRecord, attributes_for
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.job_state import (
    parse_result,
    parse_state,
)
from pytest_flux.protocol.limits import limit_note
from pytest_flux.protocol.options import Option

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

FILTERS = (
    Option("count", "c", "N", usage="List N jobs at most (default 1000)"),
    Option("filter", "f", "STATE|RESULT", usage="List jobs with these states or results"),
    Option("since", argument="WHEN", usage="List jobs that became inactive since this time; implies -a"),
    Option("user", "u", "[USERNAME|UID]", usage="List the jobs of this user, or 'all'"),
    Option("name", argument="JOB-NAME", usage="List jobs with this name"),
    Option("queue", "q", "QUEUE,...", usage="List jobs in these queues"),
    Option("include", "i", "HOSTS|RANKS", usage="List jobs that ran on these hosts or ranks"),
)
_OUTCOMES = (
    "depend priority sched run cleanup inactive pending running active completed failed canceled timeout".split()
)
"""The words that flux-core accepts in ``--filter``."""
_DEFAULT_COUNT = 1000


class Query:
    """Which jobs to request, and which of their attributes. ``filtered`` is True if any option selects jobs."""

    def __init__(self) -> None:
        self.count = _DEFAULT_COUNT
        self.filtered = False
        self.states = 0
        self.results = 0
        self.since = 0.0
        self.userid = os.getuid()
        self.name: str | None = None
        self.queues: list[str] = []
        self.include: dict[str, Any] | None = None
        self.attributes: list[str] = []

    def set_fields(self, fields: Iterable[str], *, everything: bool = False) -> None:
        """Ask for the attributes that are needed to print these fields."""
        self.attributes = ["all"] if everything else sorted(attributes_for(fields))

    def set_user(self, options: Options) -> None:
        """Limit the query to the user in ``-A`` or ``--user``. Raises ValueError."""
        if options.has("user"):
            self.userid = user_argument(options.get("user") or "")
        if options.has("A"):
            self.userid = ANY_USER

    def set_outcomes(self, words: Iterable[str]) -> None:
        """Limit the query to jobs with these states or results. Raises ValueError."""
        for word in sorted(words):
            if word.lower() not in _OUTCOMES:
                explain(f"--filter={word} is invalid; valid values: {', '.join(_OUTCOMES)}")
                raise ValueError(f"Invalid filter specified: {word}")
            try:
                self.states |= parse_state(word)
            except ValueError:
                self.results |= parse_result(word)

    def constraint(self) -> dict[str, Any]:
        """Return the constraint (RFC 31) that the requested jobs must meet."""
        parts: list[dict[str, Any]] = [] if self.include is None else [self.include]
        if self.userid != ANY_USER:
            parts.append({"userid": [self.userid]})
        if self.name:
            parts.append({"name": [self.name]})
        if self.queues:
            parts.append({"queue": self.queues})
        states, results = {"states": [self.states]}, {"results": [self.results]}
        if self.states and self.results:
            parts.append({"or": [states, results]})
        elif self.states:
            parts.append(states)
        elif self.results:
            parts.append(results)
        return {"and": parts}

    def truncate(self, records: list[JobRecord]) -> bool:
        """Drop the last job if there are more than ``count``, and return whether there were.

        A request asks for ``count`` + 1 jobs. Like flux-core, drop only one even from a longer list of job ids.
        """
        if self.count > 0 and len(records) > self.count:
            del records[-1]
            return True
        return False

    def stats_of(self, stats: dict[str, Any]) -> dict[str, int]:
        """Return the number of jobs by state and result, for the selected queues only."""
        parts = [stats]
        if self.queues:
            known = {queue["name"]: queue for queue in stats.get("queues", ())}
            for name in self.queues:
                if name not in known:
                    raise CommandError(f"error retrieving job stats: no stats available for queue {name}")
            parts = [known[name] for name in self.queues]
        return sum_stats(parts)


def sum_stats(parts: Sequence[dict[str, Any]]) -> dict[str, int]:
    """Add up the statistics of an instance or of some queues. "failed" counts every job that did not succeed."""
    result = {name: sum(part["job_states"][name] for part in parts) for name in parts[0]["job_states"]}
    for name in ("successful", "failed", "timeout", "canceled", "inactive_purged"):
        result[name] = sum(part[name] for part in parts)
    result["failed"] += result["timeout"] + result["canceled"]
    result["pending"] = count_pending(result)
    result["running"] = count_running(result)
    result["active"] = result["total"] - result["inactive"]
    return result


def count_pending(states: dict[str, int]) -> int:
    """Return the number of pending jobs, from the numbers for each state."""
    return states["depend"] + states["priority"] + states["sched"]


def count_running(states: dict[str, int]) -> int:
    """Return the number of running jobs, from the numbers for each state."""
    return states["run"] + states["cleanup"]


def query_of(options: Options, context: Context) -> Query:
    """Return the query for the options. Raises OptionExit, CommandError, ValueError."""
    query = Query()
    query.count = integer(options, context, "count", _DEFAULT_COUNT)
    query.name = options.get("name")
    query.queues = queue_names(options)
    words = {word for text in options.all("filter") for word in text.split(",")}
    every = options.has("a") or options.has("A")
    query.filtered = every or any(options.has(n) for n in ("count", "filter", "since", "user", "name", "queue"))
    query.set_user(options)
    # flux-core ignores these options if their argument is empty.
    if since := options.get("since"):
        query.since = parse_since(since)
    if words and options.has("a"):
        warn(context, "Both -a and --filter specified, ignoring -a")
    elif not words and (options.has("a") or since):
        words = {"pending", "running", "inactive"}
    query.set_outcomes(words or {"pending", "running"})
    if include := options.get("include"):
        query.include = _include(include)
        if not options.has("user"):
            query.userid = ANY_USER
    return query


def parse_since(text: str) -> float:
    """Parse the argument of ``--since``. Raises CommandError."""
    from pytest_flux.embedded.commands.dates import parse_timestamp

    present = present_time()
    try:
        since = parse_timestamp(text, present)
    except ValueError as error:
        raise CommandError(f"--since: {error}") from None
    if since > present:
        raise CommandError(f"--since={text} appears to be in the future")
    return since


def _include(text: str) -> dict[str, Any]:
    from pytest_flux.environment.site_idset import decode_site_idset
    from pytest_flux.protocol.hostlist import decode_hostlist, encode_hostlist
    from pytest_flux.protocol.idset import encode_idset

    try:
        return {"ranks": [encode_idset(decode_site_idset(text))]}
    except ValueError:
        try:
            return {"hostlist": [encode_hostlist(decode_hostlist(text))]}
        except ValueError as error:
            raise ValueError(f"-i/--include: invalid targets: {text}{limit_note(error)}") from None


def fetch(flux: Flux, query: Query, ids: list[int], names: Sequence[str] = ()) -> tuple[list[JobRecord], list[str]]:
    """Return the jobs, and error messages for ids that no job has."""
    if not ids:
        entries = query.count + 1 if query.count > 0 else query.count
        found = list_jobs(flux, query.attributes, query.constraint(), max_entries=entries, since=query.since)
        now = instance_time(flux)
        return [JobRecord(values, now) for values in found], []
    calls = [flux.rpc("job-list.list-id", {"id": jobid, "attrs": query.attributes}) for jobid in ids]
    records, errors, now = [], [], instance_time(flux)
    for name, call in zip(names, calls, strict=True):
        try:
            records.append(JobRecord(call.get()["job"], now))
        except FluxError as error:
            unknown = error.errnum == errno.ENOENT
            errors.append(f"JobID {name} unknown" if unknown else f"rpc: {error.strerror}")
    return records, errors
