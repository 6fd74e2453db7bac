"""Where a Job gets its answers: from the instance while that knows the job, and from an archive afterwards.

Flux forgets a job when it is purged, and forgets the jobs of a nested instance when that instance exits. Both can
happen between two requests, so every request goes to the instance first and falls back to the archive.
"""

from __future__ import annotations

import binascii
import errno
import json
import math
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from pytest_flux.client import waiting
from pytest_flux.client.control_connection import connect
from pytest_flux.client.job_archive import (
    archived_flux,
    end_of_run,
    nested_uri,
    newest_submit_times,
    read_key,
    submit_times,
)
from pytest_flux.client.own_requests import own_requests
from pytest_flux.client.uri import local_uri
from pytest_flux.instance.history.job_names import JobNames
from pytest_flux.instance.history.purged import PurgedFile, PurgedJobs
from pytest_flux.protocol import job_archive, job_spool
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_event, decode_eventlog
from pytest_flux.protocol.fluid import f58, f58plain
from pytest_flux.protocol.job_spool import decode_spool, spool_path
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.client import Flux, Rpc
    from pytest_flux.findings.rejection_log import Rejection
    from pytest_flux.protocol.eventlog import Event
    from pytest_flux.sandbox.view import Sandbox

_PROBE_TIMEOUT = 2.0
RC_EXTRA = f"{LIBEXEC}/archive"
"""The rc scripts with which the nested instances of a real Flux save their jobs."""


class _Totals(NamedTuple):
    """The job manager's figures, which change whenever a job is added or purged."""

    max_jobid: int
    jobs: int


_NO_JOBS = _Totals(-1, 0)


class JobSource:
    """The jobs of one instance. ``connect`` returns the calling thread's connection to it.

    ``late_stand_ins`` returns the names and paths whose stand-ins were created after a job was submitted.
    """

    def __init__(
        self,
        connect: Callable[[], Flux],
        *,
        has_ascii_ids: bool = False,
        find_sandbox: Callable[[], Sandbox | None] = lambda: None,
        watches_scripts: Callable[[], bool] = lambda: True,
        late_stand_ins: Callable[[int], list[str]] = lambda _jobid: [],
    ) -> None:
        self._connect_to_instance = connect
        # The shortened timeout of each thread that is in ``answering_within``.
        self._timeouts: dict[int, float | None] = {}
        # Whether the instance was not started for tests. It may then have other users, and span several hosts.
        self.is_foreign = False
        self.has_ascii_ids = has_ascii_ids
        self._purged = PurgedJobs()
        # The jobs that had been purged at the last listing. Asking the instance for them would be in vain.
        self._gone: dict[int, job_archive.Record] = {}
        self._nested: dict[int, NestedJobs] = {}
        self._times: tuple[_Totals, dict[int, float]] = (_NO_JOBS, {})
        # The directory in which nested instances record their jobs, in case they are killed.
        self.spools: str | None = None
        self.find_sandbox = find_sandbox
        self.watches_scripts = watches_scripts
        self.late_stand_ins = late_stand_ins
        self._listed_by: Flux | None = None
        self._names: dict[int, JobNames] = {}
        # For each finished job that was examined: its output files and those of its steps, with their writers.
        self.output_files: dict[int, list[tuple[str, Any]]] = {}

    def connect(self) -> Flux:
        """Return the calling thread's connection to the instance."""
        flux = self._connect_to_instance()
        if (shortened := self._timeouts.get(threading.get_ident())) is not None:
            flux.timeout = shortened
        return flux

    @property
    def timeout(self) -> float | None:
        """The time to wait for a response, in seconds."""
        return self.connect().timeout

    def f58(self, jobid: int) -> str:
        """Write a job id as the instance's commands do."""
        return f58plain(jobid) if self.has_ascii_ids else f58(jobid)

    def ask[T](self, jobid: int, question: Callable[[Flux], T]) -> T:
        """Call ``question`` with a connection that can answer for the job."""
        try:
            flux = self.connect()
            # After a restart, the id of a purged job may belong to a new one.
            record = self._gone.get(jobid) if flux is self._listed_by else None
            if record is None:
                return question(flux)
        except OSError as error:
            record = self._archived(jobid, error)
            if record is None:
                raise
        return question(archived_flux(record))

    def send_lookup(self, jobid: int, keys: Iterable[str]) -> Rpc:
        """Ask the instance for values from a job's KVS directory, without waiting for the response."""
        return self.connect().rpc("job-info.lookup", {"id": jobid, "keys": list(keys), "flags": 0})

    def connection_for(self, jobid: int) -> Flux | None:
        """Return the connection that can answer for the job, or None if the instance does not respond quickly."""

        def probe(flux: Flux) -> Flux:
            flux.jobs.so_far(jobid, _PROBE_TIMEOUT)
            return flux

        try:
            with self.answering_within(_PROBE_TIMEOUT):
                return self.ask(jobid, probe)
        except TimeoutError:
            return None
        except OSError:
            return self.connect()

    @contextmanager
    def answering_within(self, seconds: float) -> Iterator[None]:
        """Shorten the timeout of each request, so that the requests around a wait cannot outlast it by far."""
        flux, thread = self.connect(), threading.get_ident()
        usual, outer = flux.timeout, self._timeouts.get(thread)
        self._timeouts[thread] = min(max(seconds, _PROBE_TIMEOUT), math.inf if usual is None else usual)
        try:
            yield
        finally:
            flux.timeout, self._timeouts[thread] = usual, outer

    def _archived(self, jobid: int, error: OSError) -> job_archive.Record | None:
        return self._purged.find(jobid) if isinstance(error, FluxError) and error.errnum == errno.ENOENT else None

    def ids(self, *, with_saved: bool = False) -> list[int]:
        """Return the ids of the jobs, in order of submission. Those of a dump or statedir need ``with_saved``."""
        return in_order(self._submit_times())

    def job_names(self, leader_restarts: int = 0) -> JobNames:
        """Return the names of the jobs. Each new process of rank 0 may give the same ids to other jobs."""
        return self._names.setdefault(leader_restarts, JobNames())

    def is_saved(self, jobid: int, submitted: float) -> bool:
        """Whether the instance has found a job in its dump or statedir."""
        return False

    def rejections(self, jobid: int | None = None) -> list[Rejection] | None:
        """Return the test's rejected submissions, at any level; None if they are not recorded.

        If ``jobid`` is a job of a wide fixture, include the rejections from before the test.
        """
        return None

    def has_records_of(self, jobid: int) -> bool:
        """Whether the directory ``spools`` has existed since a job was submitted, and still has its records."""
        return False

    def require_records(self) -> None:
        """Raise FluxError if a program in the sandbox has removed the records of steps, rejections and stderr."""
        if self.spools is not None and not os.path.isdir(self.spools) and self.find_sandbox() is not None:
            raise FluxError(errno.ENOTRECOVERABLE, _REMOVED.format(os.path.dirname(self.spools)))

    def stand_ins(self) -> list[str]:
        """Return the names and paths that have a stand-in."""
        return []

    def inherited_environ(self) -> Mapping[str, str]:
        """Return the environment that jobs have if their submitter changes nothing."""
        return os.environ

    def other_rundirs(self) -> list[str]:
        """Return the run directories of the test's other instances, which may be on a job's search paths too."""
        return []

    def rundirs(self) -> list[str]:
        """Return the run directories of the instance and of those that enclose it, up to that of the test."""
        return [_rundir(self.connect().uri)]

    def _submit_times(self) -> dict[int, float]:
        flux = self.connect()
        if flux is not self._listed_by:
            # Rank 0 may have been restarted, and give the same ids to other jobs.
            self._listed_by, self._times = flux, (_NO_JOBS, {})
            self.output_files = {}
        stats = flux.rpc("job-manager.stats-get", nodeid=0).get()
        # Tests read ``jobs`` in loops, so read only what has changed.
        totals = _Totals(stats["max_jobid"], stats["active_jobs"] + stats["inactive_jobs"])
        earlier, known = self._times
        if totals != earlier:
            with own_requests():
                added = newest_submit_times(flux, known, totals.jobs - earlier.jobs)
                self._times = (totals, submit_times(flux) if added is None else known | added)
        times = self._times[1]
        self._gone = {jobid: each for jobid, each in self._purged.records(set(times)).items() if jobid not in times}
        return _times_of(self._gone) | times

    def nested(self, jobid: int, find_parent: Callable[[], JobSource] | None = None) -> NestedJobs:
        """Return the source of the jobs that run inside a job. ``find_parent`` returns the successor of this one."""
        if jobid not in self._nested:
            self._nested.setdefault(jobid, NestedJobs(find_parent or (lambda: self), jobid))
        return self._nested[jobid]

    def close(self) -> None:
        """Stop recording, and close the connections to nested instances."""
        self._purged.close()
        self._purged, self._gone = PurgedJobs(), {}
        self._listed_by, self._times = None, (_NO_JOBS, {})
        self._names = {}
        self.output_files = {}
        while self._nested:
            self._nested.popitem()[1].close()


class LostJobs(JobSource):
    """The jobs of ``earlier`` that a restart has lost. Other jobs may have their ids now, so it answers nothing."""

    def __init__(self, earlier: JobSource, *, has_statedir: bool) -> None:
        super().__init__(self._refuse, has_ascii_ids=earlier.has_ascii_ids)
        self._has_statedir = has_statedir

    def _refuse(self) -> Flux:
        advice = "to keep jobs, set statedir="
        if self._has_statedir:
            advice = "its statedir lacked the job, as can happen to the latest jobs if rank 0 is killed"
        raise FluxError(errno.ENOENT, f"the instance has been restarted without this job; {advice}")


class NestedJobs(JobSource):
    """The jobs of the instance that runs, or ran, inside the job ``jobid`` of the source from ``find_parent``."""

    def __init__(self, find_parent: Callable[[], JobSource], jobid: int) -> None:
        parent = find_parent()
        super().__init__(
            self._connect,
            has_ascii_ids=parent.has_ascii_ids,
            find_sandbox=parent.find_sandbox,
            watches_scripts=parent.watches_scripts,
        )
        self.is_foreign = parent.is_foreign
        self.spools = parent.spools
        self._find_parent = find_parent
        self._jobid = jobid
        self._uri: str | None = None
        self._clients: dict[int, Flux] = {}
        self._archive: dict[int, job_archive.Record] | None = None
        self._archived_ids: list[int] | None = None

    @property
    def _parent(self) -> JobSource:
        return self._find_parent()

    def ids(self, *, with_saved: bool = False) -> list[int]:
        """See JobSource."""
        if self._find_uri() is None:
            return []
        try:
            return super().ids()
        except OSError as error:
            if not has_exited(error):
                raise
        if self._archived_ids is None:
            self._archived_ids = in_order(_times_of(self._read_archive()))
        return list(self._archived_ids)

    def _archived(self, jobid: int, error: OSError) -> job_archive.Record | None:
        return self._read_archive().get(jobid) if has_exited(error) else super()._archived(jobid, error)

    def _find_uri(self) -> str | None:
        if self._uri is None:
            events = self._events_of_job()
            uri = nested_uri(events)
            if uri is not None:
                # Fake nodes have names that ssh cannot reach, but their sockets are on this host.
                is_remote = self.is_foreign and not os.path.exists(local_uri(uri).removeprefix("local://"))
                # Do not run ssh to find out that a finished job has no instance.
                is_remote = is_remote and not any(event["name"] == "finish" for event in events)
                self._uri = uri if is_remote else local_uri(uri)
                self._purged = PurgedFile(_rundir(local_uri(uri)))
        return self._uri

    def connect_when_ready(self, timeout: float) -> Flux:
        """Wait for the instance to start. Raises TimeoutError, and LookupError if the job finishes without one."""

        def starts_instance(flux: Flux) -> bool:
            for event in flux.jobs.watch(self._jobid, timeout=timeout):
                if nested_uri([event]):
                    return True
                # The rest of the log may have to wait for an epilog, and so for a manual clock.
                if event["name"] == "finish":
                    break
            return False

        if self._uri is None and not self._parent.ask(self._jobid, starts_instance):
            raise LookupError("it has finished without starting an instance")
        return self.connect()

    def _events_of_job(self) -> list[Event]:
        log = self._parent.ask(self._jobid, lambda flux: flux.jobs.lookup(self._jobid, "eventlog")["eventlog"])
        return decode_eventlog(log)

    def has_records_of(self, jobid: int) -> bool:
        """See JobSource."""
        return self._parent.has_records_of(self._jobid)

    def rundirs(self) -> list[str]:
        """See JobSource."""
        return [*self._parent.rundirs(), *([] if self._uri is None else [_rundir(self._uri)])]

    def _connect(self) -> Flux:
        uri, thread = self._find_uri(), threading.get_ident()
        if self._archive is None and thread in self._clients and not self._clients[thread].interrupted:
            self._clients[thread].timeout = self.timeout
            return self._clients[thread]
        if uri is None or self._archive is not None or not _may_be_served(uri):
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the nested instance is not running")
        flux = self._clients[thread] = connect(uri, self.timeout)
        # The URI is published before the job manager is loaded. The request fails if the instance is shutting down.
        with waiting.real_time, suppress(FluxError):
            flux.rpc("state-machine.wait").get()
        return flux

    @property
    def timeout(self) -> float | None:
        """See JobSource."""
        return self._parent.timeout

    def answering_within(self, seconds: float) -> AbstractContextManager[None]:  # type: ignore[override]
        """See JobSource."""
        return self._parent.answering_within(seconds)

    def _read_archive(self) -> dict[int, job_archive.Record]:
        if self._archive is None:
            records = self._parent.ask(self._jobid, self._saved_jobs)
            if records is None:
                self.require_records()
                if self._was_lost_with_parent():
                    raise FluxError(errno.ENODATA, _LOST.format(f58(self._jobid)))
                if not self._was_ended_during_start():
                    raise FluxError(errno.ENODATA, _NOT_ARCHIVED.format(f58(self._jobid)))
            self._archive = records or {}
            self._disconnect()
        return self._archive

    def _was_lost_with_parent(self) -> bool:
        """Whether the job was active when its own instance was killed, and took any archive with it."""
        exceptions = [each["context"] for each in self._events_of_job() if each["name"] == "exception"]
        return any(each["type"] == job_archive.INSTANCE_LOST for each in exceptions)

    def _was_ended_during_start(self) -> bool:
        """Whether the lack of a spool proves that the instance had no jobs: rc1 would have created one."""
        was_ended = any(
            each["name"] == "exception" and not each["context"]["severity"] for each in self._events_of_job()
        )
        if not was_ended or not self._parent.has_records_of(self._jobid):
            return False
        environ = environment_of(self._parent.ask(self._jobid, lambda flux: flux.jobs.lookup(self._jobid, "J")["J"]))
        has_script = RC_EXTRA in environ.get("FLUX_RC_EXTRA", "").split(":") and "PYTEST_FLUX_ARCHIVER" in environ
        return has_script and environ.get(job_spool.VARIABLE) == self.spools

    def _saved_jobs(self, flux: Flux) -> dict[int, job_archive.Record] | None:
        text = read_key(flux, self._jobid, job_archive.NESTED)
        if text is None:
            # After a kill, the job itself may stay active until a test moves the clock.
            if not _may_be_served(self._uri or "") and (spooled := self._read_spool()) is not None:
                return spooled
            # The job is finishing, and its keys are being moved. If it was purged, this raises ENOENT.
            with waiting.real_time:
                flux.jobs.result(self._jobid, self.timeout)
            text = read_key(flux, self._jobid, job_archive.NESTED)
        return self._read_spool() if text is None else job_archive.decode_jobs(job_archive.decompress(text))

    def _read_spool(self) -> dict[int, job_archive.Record] | None:
        if self.spools is not None and self._uri is not None:
            with suppress(FileNotFoundError), open(spool_path(self.spools, self._uri), "rb") as file:
                records = decode_spool(file.read())
                # An instance that exits in order removes its spool, so this one was killed.
                ended = end_of_run(self._events_of_job()) or 0.0
                for record in records.values():
                    job_archive.close_log(record, ended)
                return records
        return None

    def _disconnect(self) -> None:
        while self._clients:
            self._clients.popitem()[1].close()

    def close(self) -> None:
        """See JobSource."""
        super().close()
        self._disconnect()


_REMOVED = (
    "the instance's records of its jobs were removed from {}: look for a line that deletes too much, such as"
    " `rm -rf /tmp/*`, or `rm -rf $DIR/*` with an unset variable"
)
_LOST = "the jobs inside job {} were not archived: the instance around it was killed before it could save them"
_NOT_ARCHIVED = (
    "the jobs inside job {} were not archived: its instance was killed while pytest was only attached, or it is an"
    " installed Flux and the job was submitted without FLUX_RC_EXTRA from flux_instance.env"
)


def _rundir(uri: str) -> str:
    return os.path.dirname(uri.removeprefix("local://"))


def has_exited(error: OSError) -> bool:
    """Whether an error means that a nested instance has exited, or has unloaded its job manager to do so."""
    if isinstance(error, FluxError):
        return error.errnum == errno.ENOSYS
    return isinstance(error, (ConnectionError, FileNotFoundError))


def _may_be_served(uri: str) -> bool:
    # A client retries for half a second before it gives up on a socket.
    return not uri.startswith("local://") or is_served(uri.removeprefix("local://"))


def _times_of(records: dict[int, job_archive.Record]) -> dict[int, float]:
    submits = {jobid: decode_event(each["eventlog"].partition("\n")[0] + "\n") for jobid, each in records.items()}
    return {
        jobid: submit["timestamp"]
        for jobid, submit in submits.items()
        if submit["context"]["userid"] not in SIMULATED_USERIDS
    }


def environment_of(signed: str) -> dict[str, str]:
    """Return the environment in a signed jobspec (HEADER.JOBSPEC.SIGNATURE). Flux removes it from the stored one."""
    return dict(system_attributes(json.loads(binascii.a2b_base64(signed.split(".")[1]))).get("environment", {}))


def in_order(times: dict[int, float]) -> list[int]:
    """Return the ids of jobs in the order of their submission times."""
    return sorted(sorted(times), key=times.__getitem__)
