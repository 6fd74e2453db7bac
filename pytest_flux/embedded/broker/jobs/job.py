"""Jobs in the job manager. The state of a job is the result of its events."""

from __future__ import annotations

import errno
import json
import sys
from collections import deque
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.embedded.broker.core import owner_rights
from pytest_flux.embedded.broker.jobs.packing import Packer
from pytest_flux.embedded.broker.jobs.store import encode_value
from pytest_flux.protocol import job_state
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import Event, decode_eventlog
from pytest_flux.protocol.hostlist import decode_host_ranges, encode_hostlist, expand
from pytest_flux.protocol.idset import decode_ranges, encode_ranges, merge_ranges
from pytest_flux.protocol.job_state import NEW, job_result
from pytest_flux.protocol.jobspec import Counts, jobspec_counts, set_path, system_attributes
from pytest_flux.protocol.json_value import compact, value_at
from pytest_flux.protocol.limits import MAX_NODES
from pytest_flux.protocol.message import ROLE_ADMIN, ROLE_OWNER, ROLE_WATCHED

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.service import Request

# The data from jobspec and R that job-list shows, read in the same way as in flux-core's job-list/job_data.c.

_INT_END = 1 << 31


class Facts(NamedTuple):
    """The data from jobspec and R that job-list shows. Unknown fields are None."""

    name: str | None = None
    cwd: str | None = None
    queue: str | None = None
    project: str | None = None
    bank: str | None = None
    ntasks: int | None = None
    ncores: int | None = None
    duration: float | None = None
    nnodes: int | None = None
    ranks: str | None = None
    nodelist: str | None = None
    expiration: float | None = None


def job_facts(jobspec: dict[str, Any], resources: dict[str, Any] | None) -> Facts:
    """Read the facts of a job. Invalid parts are ignored."""
    facts, counts = _from_jobspec(jobspec)
    if resources is None or counts is None:
        return facts
    try:
        return _with_resources(facts, jobspec, counts, resources)
    except ProtocolError, KeyError, TypeError, ValueError, AttributeError, IndexError:
        return facts


def bracketed(idset: str) -> str:
    """Format an idset as flux-core does: in brackets, unless it is a single number."""
    return idset if idset.isdigit() or not idset else f"[{idset}]"


def _from_jobspec(jobspec: dict[str, Any]) -> tuple[Facts, Counts | None]:
    system = system_attributes(jobspec)

    def text(key: str) -> str | None:
        value = system.get(key)
        # Intern the text, because many jobs have the same one.
        return sys.intern(value) if isinstance(value, str) else None

    name = _name(jobspec, system)
    if name is None:
        # As flux-core does, ignore the whole jobspec if it contains neither a valid job name nor a valid command.
        return Facts(), None
    facts = Facts(
        name=name,
        cwd=text("cwd"),
        queue=text("queue"),
        project=text("project"),
        bank=text("bank"),
    )
    try:
        counts = jobspec_counts(jobspec)
        exclusive = counts.nnodes and counts.exclusive
        facts = facts._replace(
            duration=counts.duration,
            nnodes=_number(counts.nnodes) or None,
            ntasks=_number(_tasks(jobspec, counts, counts.nnodes or None, None)),
            ncores=None if exclusive else _number(counts.nslots * counts.cores_per_slot),
        )
    except ProtocolError, KeyError, TypeError, ValueError, AttributeError, IndexError:
        return facts, None
    return facts, counts


def _name(jobspec: dict[str, Any], system: dict[str, Any]) -> str | None:
    name = value_at(system, "job", "name")
    if isinstance(name, str):
        return sys.intern(name)
    try:
        command = jobspec["tasks"][0]["command"][0]
    except KeyError, IndexError, TypeError:
        return None
    if not isinstance(command, str):
        return None
    return sys.intern(command.rpartition("/")[2] or command)


def _tasks(jobspec: dict[str, Any], counts: Counts, nnodes: int | None, ncores: int | None) -> int | None:
    options = system_attributes(jobspec).get("shell", {}).get("options", {})
    per_resource = value_at(options, "per-resource")
    if isinstance(per_resource, dict):
        count = per_resource.get("count", 1)
        if per_resource.get("type") == "node":
            return nnodes * count if nnodes else None
        if per_resource.get("type") == "core":
            if counts.nnodes:
                return ncores * count if ncores else None
            return counts.nslots * counts.cores_per_slot * int(count)
    total = jobspec["tasks"][0]["count"].get("total")
    return total if isinstance(total, int) else counts.nslots


def _with_resources(facts: Facts, jobspec: dict[str, Any], counts: Counts, resources: dict[str, Any]) -> Facts:
    execution = resources["execution"]
    where = _where(
        tuple((entry["rank"], entry["children"].get("core", "")) for entry in execution["R_lite"]),
        tuple(execution["nodelist"]),
    )
    return facts._replace(
        ranks=where.ranks,
        nodelist=where.nodelist,
        nnodes=where.nnodes,
        ncores=where.ncores,
        ntasks=_number(_tasks(jobspec, counts, where.nnodes, where.ncores)),
        expiration=float(execution.get("expiration", 0.0)),
    )


def _number(value: int | None) -> int | None:
    """Return a number, or None if the number does not fit into a C int: flux-core's clients could not read it."""
    return value if value is not None and abs(value) < _INT_END else None


class _Where(NamedTuple):
    ranks: str
    nodelist: str
    nnodes: int
    ncores: int


@lru_cache(maxsize=256)
def _where(groups: tuple[tuple[str, str], ...], nodelist: tuple[str, ...]) -> _Where:
    """Ranks and nodes in job-list's format. Cached, because many jobs run on the same nodes."""
    ranges: list[tuple[int, int]] = []
    nnodes = ncores = 0
    for rank, cores in groups:
        here = decode_ranges(rank)
        count = sum(last - first + 1 for first, last in here)
        nnodes += count
        ncores += count * sum(last - first + 1 for first, last in decode_ranges(cores))
        ranges += here
    # A single idset or hostlist is already in its shortest form. Several must be merged.
    ranks = groups[0][0] if len(groups) == 1 else encode_ranges(merge_ranges(ranges))
    hosts = [found for text in nodelist for found in decode_host_ranges(text)]
    names = nodelist[0] if len(nodelist) == 1 else encode_hostlist(expand(hosts, limit=MAX_NODES))
    return _Where(sys.intern(bracketed(ranks)), sys.intern(names), nnodes, ncores)


JOBID_ANY = 2**64 - 1
"""flux-core's FLUX_JOBID_ANY: no job has this id."""

# All inactive jobs share these empty objects, because a deque takes more than 600 bytes.
_NO_EVENTS: deque[tuple[Event, bool]] = deque(maxlen=0)
_NO_TEXTS: list[str] = []
_NO_OBJECT: dict[str, Any] = {}
_SEPARATOR = b"\0"  # separates JSON texts, which cannot contain a NUL byte


@lru_cache(maxsize=256)
def _shared(facts: Facts) -> Facts:
    """Return one shared object for equal values, to save memory."""
    return facts


class Job:
    """The state, the times and the data of a job.

    ``jobspec`` does not include the environment, and ``R`` does not include the key "scheduling". After ``freeze``,
    jobspec, R, events and annotations are stored as text, which the properties decode.
    """

    __slots__ = (
        "_R",
        "_R_text",
        "_annotations",
        "_facts",
        "_jobspec",
        "_jobspec_text",
        "_lines",
        "_packed",
        "_packer",
        "depend_posted",
        "dependencies",
        "ended_by",
        "environment",
        "exception_note",
        "exception_severity",
        "exception_type",
        "flags",
        "free_posted",
        "had_dependencies",
        "has_resources",
        "id",
        "is_held",
        "is_immutable",
        "is_queued",
        "is_readonly",
        "is_recovered",
        "perilogs",
        "priority",
        "queued_events",
        "start_pending",
        "state",
        "states_mask",
        "succeeded",
        "t_cleanup",
        "t_depend",
        "t_inactive",
        "t_priority",
        "t_run",
        "t_sched",
        "t_submit",
        "urgency",
        "userid",
        "wait_status",
        "waiter",
        "was_allocated",
        "was_delayed",
        "was_released",
        "was_started",
    )

    def __init__(self, id: int, jobspec: dict[str, Any], text: bytes | None = None) -> None:
        self.id = id
        self._jobspec = jobspec
        self._jobspec_text = text
        self._R: dict[str, Any] | None = None
        self._R_text: bytes | None = None
        self._lines: list[str] = []
        self._packer: Packer | None = None
        self._packed = b""
        self._facts: Facts | None = None
        self.userid: int = 0
        self.urgency: int = job_state.URGENCY_DEFAULT
        self.priority = -1
        self.flags = 0
        self.state: int = NEW
        self.states_mask = NEW
        self.t_submit: float = 0.0
        self.t_depend = self.t_priority = self.t_sched = 0.0
        self.t_run = self.t_cleanup = self.t_inactive = 0.0
        self._annotations: dict[str, Any] | str | None = None
        self.dependencies: list[str] = []
        self.had_dependencies: bool = False
        self.environment: dict[str, str] | None = None
        self.exception_type: str | None = None
        self.exception_severity = 0
        self.exception_note = ""
        self.ended_by = ""
        self.wait_status: int = -1
        self.succeeded = False
        self.was_allocated = self.was_started = self.was_released = self.has_resources = False
        self.depend_posted = self.free_posted = self.start_pending = False
        self.is_held = self.is_queued = self.is_readonly = self.is_immutable = False
        # Whether a recovery has read the job from saved state.
        self.is_recovered = False
        # Whether the job has been in DEPEND or PRIORITY with nothing but ``state-wait`` to keep it there.
        self.was_delayed = False
        self.perilogs = 0
        self.queued_events: deque[tuple[Event, bool]] = deque()
        self.waiter: Request | None = None

    # -- data

    @property
    def jobspec(self) -> dict[str, Any]:
        """The jobspec, including updates."""
        return self._jobspec if self._packer is None else _thaw(self._texts(self._packer)[0])

    @property
    def R(self) -> dict[str, Any] | None:  # noqa: N802 - the name that Flux gives it
        """The allocated resources (RFC 20), including updates; None if none are allocated yet."""
        if self._packer is None:
            return self._R
        text = self._texts(self._packer)[1]
        return _thaw(text) if text else None

    def set_resources(self, value: dict[str, Any], text: bytes | None = None) -> None:
        """Replace the resources. ``text`` is their JSON, if the caller already has it."""
        self._R, self._R_text = value, text
        self._facts = None

    @property
    def eventlog(self) -> list[Event]:
        """All committed events."""
        if self._packer is None:
            return decode_eventlog("".join(self._lines))
        return decode_eventlog(_decode(self._texts(self._packer)[2]))

    def _texts(self, packer: Packer) -> list[bytes]:
        return packer.unpack(self._packed).split(_SEPARATOR)

    @property
    def annotations(self) -> dict[str, Any] | None:
        """The annotations of the scheduler and the user (RFC 27); None if there are none."""
        return _thaw(self._annotations) if isinstance(self._annotations, str) else self._annotations

    @annotations.setter
    def annotations(self, value: dict[str, Any] | None) -> None:
        self._annotations = value

    @property
    def queue(self) -> str | None:
        """The name of the job's queue; None for the anonymous queue."""
        queue = system_attributes(self.jobspec).get("queue")
        return queue if isinstance(queue, str) else None

    @property
    def name(self) -> str | None:
        """The name in the jobspec; None if it has none."""
        name = value_at(system_attributes(self.jobspec), "job", "name")
        return name if isinstance(name, str) else None

    @property
    def facts(self) -> Facts:
        """The data from jobspec and R that job-list shows."""
        if self._facts is None:
            self._facts = job_facts(self.jobspec, self.R)
        return self._facts

    @property
    def counts_as_scheduled(self) -> bool:
        """Whether the job has reached SCHED, or would have without ``state-wait``. Limits count such jobs."""
        return bool(self.t_sched) or self.was_delayed

    @property
    def ended_by_exception(self) -> bool:
        """Whether an exception ended the job before it could finish."""
        return self.ended_by == "exception"

    @property
    def result(self) -> int:
        """The result, once the job is inactive."""
        return job_result(self.succeeded, self.exception_type)

    def freeze(self, packer: Packer) -> None:
        """Compress the data of an ended job, to save memory."""
        self._facts = _shared(self.facts)
        resources = b"" if self._R is None else self._R_text or encode_value(self._R)
        events = "".join(self._lines).encode("utf-8", "surrogatepass")
        texts = (self._jobspec_text or encode_value(self._jobspec), resources, events)
        self._packed = packer.pack(_SEPARATOR.join(texts))
        self._packer = packer
        if self._annotations is not None:
            self._annotations = sys.intern(compact(self._annotations))
        self._jobspec, self._R, self._lines = _NO_OBJECT, None, _NO_TEXTS
        self._jobspec_text = self._R_text = self.environment = None
        self.dependencies = self.dependencies or _NO_TEXTS
        self.queued_events = _NO_EVENTS

    # -- changes

    def record(self, line: str) -> None:
        """Add the line of an event to the job's log, unless the job has ended."""
        if self._packer is None:
            self._lines.append(line)

    def update_jobspec(self, updates: dict[str, Any]) -> None:
        """Set members of the jobspec, by their paths."""
        # Other jobs may share the jobspec, so change a copy.
        jobspec = self.jobspec if self._jobspec_text is None else _thaw(self._jobspec_text)
        for path, value in updates.items():
            set_path(jobspec, path, value)
        self._jobspec, self._jobspec_text = jobspec, None
        self._facts = None


def _thaw(data: bytes | str) -> dict[str, Any]:
    value: dict[str, Any] = json.loads(data if isinstance(data, str) else _decode(data))
    return value


def _decode(data: bytes) -> str:
    return data.decode("utf-8", "surrogatepass")


def authorize(request: Request, job: Job, text: str | None = None) -> None:
    """Raise FluxError EPERM unless the request came from the instance owner or from the job's user."""
    if not request.is_owner and request.message.userid != job.userid:
        raise FluxError(errno.EPERM, text)
    if request.message.rolemask & ROLE_WATCHED and request.message.userid != job.userid:
        owner_rights.report("reading or changing another user's job")


def check_unrestricted(request: Request, config: dict[str, Any]) -> None:
    """Raise FluxError EPERM if private mode hides the instance's totals from the sender."""
    if is_restricted(request, config):
        raise FluxError(errno.EPERM)
    if would_be_restricted(request, config):
        owner_rights.report("statistics of all jobs, which private mode hides")


def would_be_restricted(request: Request, config: dict[str, Any]) -> bool:
    """Whether the sender is the owner here, but would be a guest in private mode on the site."""
    return bool(request.message.rolemask & ROLE_WATCHED and config.get("access", {}).get("private-mode"))


def is_restricted(request: Request, config: dict[str, Any]) -> bool:
    """Whether the sender is a guest who may see only their own jobs: private mode (flux-config-access(5))."""
    is_private = config.get("access", {}).get("private-mode", False)
    return bool(is_private) and not request.message.rolemask & (ROLE_OWNER | ROLE_ADMIN)


# All jobs of an instance, by id.

_MOST_RECENT = 100
"""This many of the newest inactive jobs are not compressed, because clients often request them."""


class JobTable:
    """All jobs: ``active`` in the order of submission, ``inactive`` in the order in which they ended.

    ``history`` has the ids of all jobs in the order of submission. ``running`` is the number of jobs in RUN and
    CLEANUP.
    """

    def __init__(self) -> None:
        self._packer = Packer()
        self._recent: deque[Job] = deque()
        self.active: dict[int, Job] = {}
        self.inactive: dict[int, Job] = {}
        self.history: dict[int, None] = {}
        self.running = 0
        self.max_jobid = 0
        self.on_retire: list[Callable[[Job], None]] = []
        self.on_forget: list[Callable[[Job], None]] = []

    def find(self, job_id: int) -> Job | None:
        """The job with this id, active or not; None if there is none."""
        return self.active.get(job_id) or self.inactive.get(job_id)

    def find_active(self, job_id: int, errnum: int, unknown: str = "unknown job id") -> Job:
        """The active job with this id. Raises FluxError with ``errnum`` if there is none."""
        job = self.active.get(job_id)
        if job is None:
            raise FluxError(errnum, "job is inactive" if job_id in self.inactive else unknown)
        return job

    def admit(self, job: Job) -> None:
        """Record a job that has passed all checks. The job must already be in ``active``."""
        self.history[job.id] = None
        self.max_jobid = max(self.max_jobid, job.id)

    def retire(self, job: Job) -> None:
        """Move a job that has ended from ``active`` to ``inactive``."""
        del self.active[job.id]
        self.add_inactive(job)

    def add_inactive(self, job: Job) -> None:
        """Add a job that has ended."""
        self.inactive[job.id] = job
        self._recent.append(job)
        if len(self._recent) > _MOST_RECENT:
            earlier = self._recent.popleft()
            if earlier.id in self.inactive:
                earlier.freeze(self._packer)
        for callback in self.on_retire:
            callback(job)

    def forget(self, job: Job) -> None:
        """Remove an inactive job, because it is being purged."""
        del self.inactive[job.id]
        self.history.pop(job.id, None)
        for callback in self.on_forget:
            callback(job)
