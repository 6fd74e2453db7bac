"""The service job-list: select jobs (flux-core's match.c), show attributes (job_util.c), and count jobs."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from operator import ge, gt, le, lt
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from pytest_flux.environment.site_idset import decode_site_idset
from pytest_flux.protocol import job_state
from pytest_flux.protocol.duration import parse_timestamp
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.hostlist import decode_host_ranges, decode_hostlist, expand
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.job_state import (
    CANCELED,
    CLEANUP,
    COMPLETED,
    DEPEND,
    FAILED,
    INACTIVE,
    NEW,
    RUN,
    SCHED,
    STATES,
    TIMEOUT,
)
from pytest_flux.protocol.limits import MAX_CONSTRAINT_DEPTH, MAX_CONSTRAINT_TERMS, Budget, check_limit, limit_note
from pytest_flux.protocol.message import USERID_UNKNOWN

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.jobs.job import Job, JobTable
    from pytest_flux.embedded.broker.jobs.queues import Queues

Reader = Callable[["Job"], "Any"]

_RESULTS = {COMPLETED: "successful", FAILED: "failed", CANCELED: "canceled", TIMEOUT: "timeout"}


def _once(state: int, name: str) -> Reader:
    return lambda job: getattr(job, name) if job.states_mask & state else None


def _set(name: str) -> Reader:
    return lambda job: getattr(job, name) or None


def _fact(name: str) -> Reader:
    return lambda job: getattr(job.facts, name)


def _allocated(name: str) -> Reader:
    return lambda job: getattr(job.facts, name) if job.states_mask & RUN else None


def _failure(name: str) -> Reader:
    def read(job: Job) -> Any:  # noqa: ANN401
        return getattr(job, name) if job.state == INACTIVE and job.exception_type is not None else None

    return read


_READERS: dict[str, Reader] = {
    "userid": lambda job: job.userid,
    "urgency": lambda job: job.urgency,
    "priority": _once(SCHED, "priority"),
    "t_submit": lambda job: job.t_submit,
    "t_depend": _once(DEPEND, "t_depend"),
    "t_priority": _set("t_priority"),
    "t_sched": _set("t_sched"),
    "t_run": _once(RUN, "t_run"),
    "t_cleanup": _once(CLEANUP, "t_cleanup"),
    "t_inactive": _once(INACTIVE, "t_inactive"),
    "state": lambda job: job.state,
    "name": _fact("name"),
    "cwd": _fact("cwd"),
    "queue": _fact("queue"),
    "project": _fact("project"),
    "bank": _fact("bank"),
    "ntasks": _fact("ntasks"),
    "ncores": _fact("ncores"),
    "duration": _fact("duration"),
    "nnodes": _fact("nnodes"),
    "ranks": _allocated("ranks"),
    "nodelist": _allocated("nodelist"),
    "success": _once(INACTIVE, "succeeded"),
    "exception_occurred": lambda job: job.exception_type is not None if job.state == INACTIVE else None,
    "exception_type": _failure("exception_type"),
    "exception_severity": _failure("exception_severity"),
    "exception_note": _failure("exception_note"),
    "result": _once(INACTIVE, "result"),
    "expiration": _allocated("expiration"),
    "annotations": _set("annotations"),
    "waitstatus": lambda job: job.wait_status if job.wait_status >= 0 else None,
    "dependencies": lambda job: list(job.dependencies) if job.had_dependencies else None,
}

ATTRIBUTES = tuple(_READERS)
"""The names of all attributes, in flux-core's order."""


def names_of(attributes: object) -> list[object]:
    """The names of attributes in a request. Raises FluxError EPROTO if they are not a list."""
    if not isinstance(attributes, list):
        raise FluxError(errno.EPROTO, "invalid payload: attrs must be an array")
    return attributes


def readers(attributes: list[object]) -> list[tuple[str, Reader]]:
    """For each attribute, a function that reads it from a job. Raises FluxError EINVAL for an unknown attribute."""
    chosen: dict[str, Reader] = {}
    for name in attributes:
        if not isinstance(name, str):
            raise FluxError(errno.EINVAL, "attr has no string value")
        if name == "all":
            chosen.update(_READERS)
        elif name in _READERS:
            chosen[name] = _READERS[name]
        else:
            raise FluxError(errno.EINVAL, f"{name[:80]} is not a valid attribute")
    return list(chosen.items())


def describe_all(jobs: Iterable[Job], attributes: list[object]) -> Iterator[dict[str, Any]]:
    """Describe each job. As in flux-core, unknown attributes are an error only if there is at least one job."""
    chosen = None
    for job in jobs:
        chosen = readers(attributes) if chosen is None else chosen
        yield describe(job, chosen)


def describe(job: Job, chosen: list[tuple[str, Reader]]) -> dict[str, Any]:
    """The id of a job, and the values of the chosen attributes as far as the job has them."""
    described: dict[str, Any] = {"id": job.id}
    for name, read in chosen:
        value = read(job)
        if value is not None:
            described[name] = value
    return described


class Stats:
    """The number of jobs in each state and with each result, for each queue and in total (flux-core's stats.c).

    Inactive jobs are counted when they are added and removed. Active jobs, which are few, are counted for each
    request.
    """

    def __init__(self, table: JobTable, queues: Queues) -> None:
        self._table = table
        self._queues = queues
        self._results: dict[str | None, dict[int, int]] = {}
        self._purged: dict[str | None, int] = {}
        table.on_retire.append(lambda job: self._count(job, {None, job.queue}, 1))
        table.on_forget.append(self._forget)

    def _count(self, job: Job, queues: set[str | None], by: int) -> None:
        for queue in queues:
            results = self._results.setdefault(queue, dict.fromkeys(_RESULTS, 0))
            results[job.result] += by

    def _forget(self, job: Job) -> None:
        # Read job.queue only once, because for old jobs this decompresses the jobspec.
        queues = {None, job.queue}
        self._count(job, queues, -1)
        for queue in queues:
            self._purged[queue] = self._purged.get(queue, 0) + 1

    def answer(self) -> dict[str, Any]:
        """Return the answer to ``job-list.job-stats``."""
        jobs = list(self._table.active.values())
        named = dict.fromkeys(self._queues.names)
        named.update(dict.fromkeys(queue for queue in self._results if queue is not None))
        named.update(dict.fromkeys(queue for job in jobs if (queue := job.facts.queue) is not None))
        queues = []
        for name in named:
            within = [job for job in jobs if job.facts.queue == name]
            queues.append({**self._encode(name, within), "name": name})
        return {**self._encode(None, jobs), "queues": queues}

    def _encode(self, queue: str | None, jobs: list[Job]) -> dict[str, Any]:
        states = dict.fromkeys(STATES.values(), 0)
        for job in jobs:
            states[job.state] += 1
        results = self._results.get(queue, dict.fromkeys(_RESULTS, 0))
        states[INACTIVE] = sum(results.values())
        named = {name.lower(): states[state] for name, state in STATES.items() if state != NEW}
        return {
            "job_states": {**named, "total": sum(named.values())},
            **{name: results[result] for result, name in _RESULTS.items()},
            "inactive_purged": self._purged.get(queue, 0),
        }


# Constraints that select jobs. They have the form of RFC 31, with the operators of flux-core's job-list/match.c.

Matcher = Callable[["Job"], bool]
Makers = dict[str, Callable[[list[object]], Matcher]]

_MAX_HOSTS = 1024
_TIMES = ("t_submit", "t_depend", "t_priority", "t_sched", "t_run", "t_cleanup", "t_inactive")
_ALL_STATES = job_state.NEW | job_state.ACTIVE | INACTIVE
_ALL_RESULTS = job_state.COMPLETED | job_state.FAILED | job_state.CANCELED | job_state.TIMEOUT
_COMPARE: dict[str, Callable[[float, float], bool]] = {">=": ge, "<=": le, ">": gt, "<": lt}


def compile_match(
    constraint: object,
    max_comparisons: int = 0,
    parents: Mapping[str, str | None] = MappingProxyType({}),
    nnodes: int = 0,
) -> Matcher:
    """Compile ``constraint`` to a function that tells whether a job matches it. The constraint ``{}`` matches all.

    ``parents`` has the parent of each virtual queue: a
    constraint that selects the parent also selects the jobs of its virtual queues. Raises ProtocolError, in
    flux-core's words, if the constraint is invalid. The returned function raises ProtocolError after
    ``max_comparisons`` comparisons (``job-list.max_comparisons``); 0 means no limit. An operator may name as many
    hosts as the instance has nodes (``nnodes``), and at least _MAX_HOSTS.
    """
    finish = partial(_count, [max_comparisons]) if max_comparisons > 0 else _as_it_is
    makers: Makers = {
        "userid": _userid,
        "name": _name,
        "queue": partial(_queue, parents),
        "states": _states,
        "results": _results,
        "hostlist": partial(_hostlist, max(nnodes, _MAX_HOSTS)),
        "ranks": partial(_ranks, max(nnodes, _MAX_HOSTS)),
    }
    return _compile(constraint, makers, finish, 0, Budget("operators in a constraint", MAX_CONSTRAINT_TERMS))


def _as_it_is(match: Matcher) -> Matcher:
    return match


def _count(left: list[int], match: Matcher) -> Matcher:
    def counted(job: Job) -> bool:
        left[0] -= 1
        if left[0] < 0:
            raise ProtocolError("Excessive comparisons made, limit search via states or since")
        return match(job)

    return counted


def _compile(
    constraint: object, makers: Makers, finish: Callable[[Matcher], Matcher], depth: int, terms: Budget
) -> Matcher:
    if constraint == {}:
        return lambda job: True
    if not isinstance(constraint, dict):
        raise ProtocolError("constraint must be JSON object")
    if len(constraint) > 1:
        raise ProtocolError("constraint must only contain 1 element")
    check_limit("levels of a constraint", depth, MAX_CONSTRAINT_DEPTH)
    terms.spend()
    ((operator, values),) = constraint.items()
    if not isinstance(values, list):
        raise ProtocolError(f"operator {operator} values not an array")
    if operator in ("and", "or", "not"):
        return _combine(operator, [_compile(value, makers, finish, depth + 1, terms) for value in values])
    if operator in _TIMES:
        return finish(_time(operator, values))
    if operator not in makers:
        raise ProtocolError(f"unknown constraint operator: {operator[:80]}")
    return finish(makers[operator](values))


def _combine(operator: str, parts: list[Matcher]) -> Matcher:
    if operator == "or":
        return lambda job: not parts or any(part(job) for part in parts)
    if operator == "and":
        return lambda job: all(part(job) for part in parts)
    return lambda job: not all(part(job) for part in parts)


def _userid(values: list[object]) -> Matcher:
    wanted = set()
    for value in values:
        if not isinstance(value, int) or isinstance(value, bool):
            raise ProtocolError("userid value must be an integer")
        wanted.add(value & USERID_UNKNOWN)
    is_anybody = USERID_UNKNOWN in wanted
    return lambda job: is_anybody or job.userid in wanted


def _strings(what: str, values: list[object]) -> Iterator[str]:
    for value in values:
        if not isinstance(value, str):
            raise ProtocolError(f"{what} value must be a string")
        yield value


def _name(values: list[object]) -> Matcher:
    wanted = set(_strings("name", values))
    return lambda job: job.facts.name in wanted


def _queue(parents: Mapping[str, str | None], values: list[object]) -> Matcher:
    wanted = set(_strings("queue", values))
    wanted |= {name for name, parent in parents.items() if parent in wanted}
    return lambda job: job.facts.queue in wanted


def _mask(operator: str, values: list[object], known: int, parse: Callable[[str], int]) -> int:
    mask = 0
    for value in values:
        if isinstance(value, str):
            try:
                mask |= parse(value)
            except ProtocolError:
                raise ProtocolError(f"invalid {operator} value '{value[:80]}' specified") from None
        elif isinstance(value, int) and not isinstance(value, bool):
            if value & ~known:
                raise ProtocolError(f"invalid {operator} value '{value:X}h' specified")
            mask |= value
        else:
            raise ProtocolError(f"{operator} value invalid type")
    return mask


def _states(values: list[object]) -> Matcher:
    mask = _mask("states", values, _ALL_STATES, job_state.parse_state)
    return lambda job: bool(job.state & mask)


def _results(values: list[object]) -> Matcher:
    mask = _mask("results", values, _ALL_RESULTS, job_state.parse_result)
    return lambda job: job.state == INACTIVE and bool(job.result & mask)


def _hostlist(most: int, values: list[object]) -> Matcher:
    ranges = []
    for value in _strings("host", values):
        try:
            ranges += decode_host_ranges(value)
        except ProtocolError as error:
            raise ProtocolError(f"host value not in valid Hostlist format{limit_note(error)}") from None
    if sum(found.size for found in ranges) > most:
        raise ProtocolError("too many hosts specified")
    wanted = frozenset(expand(ranges))

    def match(job: Job) -> bool:
        nodelist = job.facts.nodelist
        return nodelist is not None and not wanted.isdisjoint(decode_hostlist(nodelist))

    return match


def _ranks(most: int, values: list[object]) -> Matcher:
    wanted: set[int] = set()
    for value in _strings("ranks", values):
        try:
            wanted.update(decode_site_idset(value, limit=most))
        except ProtocolError as error:
            raise ProtocolError(f"ranks value '{value[:80]}': {error}") from None
    if len(wanted) > most:
        raise ProtocolError("too many ranks specified")

    def match(job: Job) -> bool:
        ranks = job.facts.ranks
        return ranks is not None and not wanted.isdisjoint(decode_idset(ranks))

    return match


def _time(name: str, values: list[object]) -> Matcher:
    if not values:
        raise ProtocolError("timestamp value not specified")
    text = next(_strings(name, values))
    operator = text[:2] if text[:2] in _COMPARE else text[:1]
    if operator not in _COMPARE:
        raise ProtocolError("timestamp comparison operator not specified")
    try:
        bound = parse_timestamp(text[len(operator) :])
    except ProtocolError:
        raise ProtocolError("Invalid timestamp value specified") from None
    if bound < 0:
        raise ProtocolError("timestamp value must be >= 0.0")
    compare = _COMPARE[operator]

    def match(job: Job) -> bool:
        time: float = getattr(job, name)
        return time > 0 and compare(time, bound)

    return match
