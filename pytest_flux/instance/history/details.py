"""What a job asked for and was given: the attributes of Job that come from its jobspec and its resource set."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from itertools import batched
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client.hints import Hinting
from pytest_flux.client.job_archive import end_of_run, nested_uri
from pytest_flux.client.job_directory import directory_of_brokers, job_directory
from pytest_flux.client.job_follow import JobResult
from pytest_flux.instance.history.sources import environment_of
from pytest_flux.protocol import job_request
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.fluid import parse_fluid
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.protocol.job_state import NAMED_VARIABLES
from pytest_flux.protocol.jobspec import Jobspec, jobspec_counts, set_path, system_attributes
from pytest_flux.protocol.resource_set import ResourceSet

if TYPE_CHECKING:
    from typing import Self

    from pytest_flux.instance.history.sources import JobSource

_KEYS = ("eventlog", "jobspec")
_PIPELINE = 100
"""The number of lookups that are sent before their responses are read."""


class Dependency[J](str):
    """A dependency of a job, such as ``"afterok:ƒ2oLkTLb"``.

    In a comparison with a string, the job's id may have any encoding. Sets and dicts match only the text as shown.
    A comparison with a Job raises TypeError, because it could not tell ``afterok`` from ``afterany``.
    ``scheme`` is the part before the colon. ``job`` is the other job, or None for ``begin-time`` and the like.
    """

    __slots__ = ("job", "scheme")
    scheme: str
    job: J | None

    def __eq__(self, other: object) -> bool:
        if hasattr(type(other), "f58"):
            raise TypeError(
                f"cannot compare the dependency {self!r} with job {other}, because that would ignore its scheme;"
                ' compare it with a string such as f"afterok:{job}", or compare its attribute job'
            )
        if not isinstance(other, str):
            return NotImplemented
        scheme, _, value = other.partition(":")
        if self.job is not None and scheme == self.scheme:
            with suppress(ProtocolError):
                return parse_fluid(value) == parse_fluid(self.partition(":")[2])
        return str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


class _Current(NamedTuple):
    jobspec: Jobspec
    # The context of the submit event, with the urgency and flags.
    submission: dict[str, Any]
    t_submit: float
    t_run: float | None
    t_cleanup: float | None
    is_instance: bool
    # None until the job has finished.
    result: JobResult | None


class JobDetails(Hinting):
    """The base class of Job. Its attributes reflect the defaults of the job's queue, and `flux update`."""

    id: int
    # The batch job or allocation in which this job was submitted.
    _enclosing: JobDetails | None = None
    # The facts about a finished job, which cannot change any more.
    _final: _Current | None = None

    @property
    def _source(self) -> JobSource:
        """The source that answers for the job."""
        raise NotImplementedError

    def _lookup(self, *keys: str) -> dict[str, Any]:
        """Return values from the job's KVS directory."""
        raise NotImplementedError

    def _sibling(self, jobid: int) -> Self:
        """Return another job of the same instance."""
        raise NotImplementedError

    def _partial_result(self) -> JobResult:
        """Return the job's result, which is incomplete while the job is active."""
        raise NotImplementedError

    def _now(self) -> float:
        """Return the time of the job's instance."""
        raise NotImplementedError

    @property
    def jobs(self) -> Sequence[JobDetails]:
        """The jobs inside this job."""
        raise NotImplementedError

    def _current(self) -> _Current:
        if self._final is not None:
            return self._final
        return self._decode(self._lookup(*_KEYS))

    def _decode(self, values: dict[str, Any]) -> _Current:
        events = decode_eventlog(values["eventlog"])
        times = {event["name"]: event["timestamp"] for event in events}
        jobspec, result = job_request.with_updates(json.loads(values["jobspec"]), events), None
        if "clean" in times:
            result = JobResult(self.id)
            for event in events:
                result.add(event)
        current = _Current(
            jobspec=jobspec,
            submission=events[0]["context"],
            t_submit=times["submit"],
            t_run=times.get("alloc"),
            t_cleanup=end_of_run(events),
            is_instance=nested_uri(events) is not None,
            result=result,
        )
        if result is not None:
            self._final = current
        return current

    def _system(self) -> dict[str, Any]:
        return system_attributes(self._current().jobspec)

    def _allocated_resources(self) -> ResourceSet | None:
        return None if self._current().t_run is None else ResourceSet.decode(json.loads(self._lookup("R")["R"]))

    @property
    def jobspec(self) -> dict[str, Any]:
        """A copy of the complete jobspec (RFC 14), including the environment."""
        jobspec: Jobspec = json.loads(json.dumps(self._current().jobspec))
        set_path(jobspec, "attributes.system.environment", self.env)
        system_attributes(jobspec).pop(NAMED_VARIABLES, None)
        return jobspec

    @property
    def name(self) -> str:
        """The job name, or the base name of the command if the job has none."""
        return job_request.name_of(self._current().jobspec)

    @property
    def command(self) -> list[str]:
        """The command and its arguments. For `flux batch` and `flux alloc`, it starts with ``flux broker``."""
        return job_request.command_of(self._current().jobspec)

    @property
    def script(self) -> str | Any:  # noqa: ANN401 - a test knows its batch jobs, and need not check for None
        """The text of the batch script, or None if this is not a batch job."""
        return job_request.script_of(self._current().jobspec)

    @property
    def nodes(self) -> int | None:
        """The number of nodes. If the job did not ask for a number, this is None until resources are allocated."""
        nodes = job_request.requested(self._current().jobspec).nodes
        if nodes is None and (allocation := self._allocated_resources()) is not None:
            return len(allocation)
        return nodes

    @property
    def tasks(self) -> int | None:
        """The total number of tasks. A batch job has one for each node, so this is None while ``nodes`` is."""
        return job_request.task_count(self._current().jobspec, self.nodes, self.cores)

    @property
    def cores(self) -> int:
        """The total number of cores requested. A job that only asks for whole nodes gets all cores of those."""
        jobspec = self._current().jobspec
        if job_request.wants_whole_nodes(jobspec) and (allocation := self._allocated_resources()) is not None:
            return allocation.count("core")
        return job_request.requested(jobspec).cores

    @property
    def gpus(self) -> int:
        """The total number of GPUs requested. A job that only asks for whole nodes gets all GPUs of those."""
        jobspec = self._current().jobspec
        gpus = job_request.requested(jobspec).gpus
        if not gpus and jobspec_counts(jobspec).exclusive and (allocation := self._allocated_resources()) is not None:
            return allocation.count("gpu")
        return gpus

    @property
    def hosts(self) -> list[str]:
        """The host name of each allocated node; empty until resources are allocated."""
        allocation = self._allocated_resources()
        return [] if allocation is None else list(allocation.hosts)

    @property
    def ranks(self) -> list[int]:
        """The rank of each allocated node, in the order of ``hosts``; empty until resources are allocated."""
        return sorted(self._allocated_resources() or ())

    @property
    def runtime(self) -> timedelta | None:
        """The time for which the job has run, as `flux jobs` shows it; None until resources are allocated."""
        current = self._current()
        if current.t_run is None:
            return None
        ended = self._now() if current.t_cleanup is None else current.t_cleanup
        return timedelta(seconds=max(ended - current.t_run, 0))

    @property
    def queue(self) -> str | None:
        """The queue, or None if the instance has no named queues."""
        return self._system().get("queue")

    @property
    def bank(self) -> str | None:
        """The bank that is charged, or None."""
        return self._system().get("bank")

    @property
    def time_limit(self) -> timedelta | None:
        """The requested time limit, or None if the job has none. See ``runtime`` for the time that it took."""
        seconds = self._system().get("duration")
        return timedelta(seconds=seconds) if seconds else None

    @property
    def cwd(self) -> str | None:
        """The working directory as the jobspec names it, or None."""
        return self._system().get("cwd")

    @property
    def _directory(self) -> str:
        """The absolute path at which the job's relative paths start; empty if it is unknown."""
        return job_directory(self.cwd, self._directory_of_brokers)

    def _directory_of_brokers(self) -> str:
        if self._enclosing is not None:
            return self._enclosing._directory
        return directory_of_brokers(self._source.connect())

    @property
    def env(self) -> dict[str, str]:
        """The environment with which the job was submitted. Flux adds further variables when it starts tasks."""
        return Environment(environment_of(self._lookup("J")["J"]))

    @property
    def dependencies(self) -> list[Dependency[Self]]:
        """The dependencies with which the job was submitted: ``second.dependencies == [f"afterok:{first}"]``."""
        return [self._dependency(each["scheme"], each["value"]) for each in self._system().get("dependencies", ())]

    def _dependency(self, scheme: str, value: str) -> Dependency[Self]:
        job = None
        if scheme.startswith("after"):
            with suppress(ProtocolError):
                job = self._sibling(parse_fluid(value))
                value = str(job)
        dependency: Dependency[Self] = Dependency(f"{scheme}:{value}" if value else scheme)
        dependency.scheme, dependency.job = scheme, job
        return dependency


def read_details[D: JobDetails](jobs: Sequence[D]) -> list[tuple[D, _Current]]:
    """Read many jobs of the test's instance, without a round trip for each. Leave out the unreadable ones."""
    found = []
    for batch in batched(jobs, _PIPELINE, strict=False):
        lookups = {job: job._source.send_lookup(job.id, _KEYS) for job in batch if job._final is None}
        for job in batch:
            try:
                found.append((job, job._decode(lookups[job].get()) if job in lookups else job._current()))
            except FluxError:
                # The archive may have the job.
                with suppress(FluxError):
                    found.append((job, job._current()))
    return found
