"""Write and read archived jobs, which ``protocol/job_archive.py`` describes."""

from __future__ import annotations

import errno
from collections.abc import Collection, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import connect
from pytest_flux.client.job_follow import MAIN, OutputLog
from pytest_flux.client.jobs import Jobs
from pytest_flux.client.kvs import Kvs
from pytest_flux.environment import scratch
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog
from pytest_flux.protocol.job_spool import spool_path
from pytest_flux.protocol.simulated_users import SIMULATED_USERIDS
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection
    from pytest_flux.client.handle import Flux
    from pytest_flux.client.job_follow import JobOutput
    from pytest_flux.client.jobs import JobId
    from pytest_flux.protocol.eventlog import Event

_TIMEOUT = 10.0
"""Seconds that an exiting instance waits for each response before it gives up archiving its jobs."""


_COST_OF_LOOKUP = 10
"""A job's event log takes about as long to read as this many jobs of the journal."""


def submit_times(flux: Connection) -> dict[int, float]:
    """Return the submission time of every job that the job manager knows, by id, except those of simulated users.

    This reads the job manager's journal, because job-list may not have heard of the latest jobs yet.
    """
    rpc = flux.rpc("job-manager.events-journal", {"full": True, "allow": {"submit": 1}}, nodeid=0, streaming=True)
    times = {}
    try:
        while (answer := rpc.get())["id"] != -1:
            submit = answer["events"][0]
            if submit["context"]["userid"] not in SIMULATED_USERIDS:
                times[answer["id"]] = submit["timestamp"]
    finally:
        rpc.cancel("job-manager.events-journal-cancel")
        rpc.abandon()
    return times


def newest_submit_times(flux: Connection, known: Collection[int], count: int) -> dict[int, float] | None:
    """Return the submission times of the ``count`` jobs that have been added to the ``known`` ones.

    Return None if :func:`submit_times` must be asked instead: because that is cheaper, or because jobs have been
    purged, or submitted by another user.
    """
    if not 0 < count * _COST_OF_LOOKUP <= len(known):
        return None
    try:
        # One more id shows that there are no other new jobs.
        latest = flux.rpc("job-manager.history.get", {"slice": f"[:{count + 1}]"}, nodeid=0).get()["jobs"]
    except FluxError:
        # A test may have removed the jobtap plugin that answers.
        return None
    if [jobid in known for jobid in latest] != [False] * count + [True]:
        return None
    times = {}
    for jobid in latest[:count]:
        if not (log := read_key(flux, jobid, "eventlog")):
            return None
        times[jobid] = decode_eventlog(log)[0]["timestamp"]
    return times


def read_key(flux: Connection, jobid: int, key: str, timeout: float | None = None) -> str | None:
    """Return the value of a key in a job's KVS directory, or None if there is no such key or job."""
    try:
        return str(flux.rpc("job-info.lookup", {"id": jobid, "keys": [key], "flags": 0}).get(timeout)[key])
    except FluxError as error:
        # ENOTSUP: the guest namespace of a finishing job has just been removed.
        if error.errnum not in (errno.ENOENT, errno.ENOTSUP):
            raise
        return None


def nested_uri(events: list[Event]) -> str | None:
    """Return the URI of the instance that has started in a job, given the job's event log."""
    uris = [event["context"].get("uri") for event in events if event["name"] == "memo"]
    return next((uri for uri in reversed(uris) if isinstance(uri, str)), None)


def end_of_run(events: list[Event]) -> float | None:
    """Return the time at which a job's tasks finished or a fatal exception was raised, given its event log."""
    for event in events:
        if event["name"] == "finish" or (event["name"] == "exception" and event["context"]["severity"] == 0):
            return float(event["timestamp"])
    return None


def store(parent_uri: str, namespace: str, compressed: bytes) -> None:
    """Store the archive of a nested instance with the job that the instance runs in. Raises OSError."""
    with connect(parent_uri, _TIMEOUT) as parent:
        Kvs(parent, namespace).append(job_archive.GUEST_KEY, compressed)


def archive_own_jobs(uri: str) -> None:
    """Archive the jobs of the nested instance at ``uri``. flux-core's rc3 calls this through FLUX_RC_EXTRA."""
    try:
        with connect(uri, _TIMEOUT) as flux:
            parent_uri, namespace = flux.getattr("parent-uri"), flux.getattr("parent-kvs-namespace")
            lines = (job_archive.encode_job(jobid, partial(read_key, flux, jobid)) for jobid in submit_times(flux))
            store(parent_uri, namespace, job_archive.compress(lines))
            os.unlink(spool_path(scratch.find_spools(os.environ, parent_uri), flux.getattr("local-uri")))
    except (OSError, ProtocolError):
        # The instance is not a job, has no spool, or has lost its parent. None of this may fail the job.
        return


def archived_flux(record: job_archive.Record) -> Flux:
    """Return a stand-in for a connection, which answers questions about one finished job from its record."""
    flux: Any = _ArchivedFlux(record)
    return flux  # type: ignore[no-any-return]


def record_of(flux: object) -> job_archive.Record | None:
    """Return the record from which a stand-in of :func:`archived_flux` answers, or None for a real connection."""
    return flux._record if isinstance(flux, _ArchivedFlux) else None


class _Response:
    def __init__(self, payload: dict[str, Any]) -> None:
        self._payload = payload

    def get(self, _timeout: float | None = None) -> dict[str, Any]:
        return self._payload


class _ArchivedFlux:
    uri = "local://"

    def __init__(self, record: job_archive.Record) -> None:
        self._record = record
        self.jobs = _ArchivedJobs(self, record)

    def rpc(self, topic: str, payload: dict[str, Any], **_: object) -> _Response:
        if topic in ("job-manager.raise", "job-manager.kill"):
            raise FluxError(errno.EINVAL, "job is inactive")
        if topic == "config.get":
            return _Response({})
        if topic != "job-info.lookup":
            raise FluxError(errno.ENOENT, f"{topic} no longer knows the job: it was purged, or its instance exited")
        if not self._record.keys() >= set(payload["keys"]):
            raise FluxError(errno.ENOENT)
        return _Response({key: self._record[key] for key in payload["keys"]})


class _ArchivedJobs(Jobs):
    def __init__(self, flux: Any, record: job_archive.Record) -> None:  # noqa: ANN401 - not a real connection
        super().__init__(flux)
        self._record = record

    def watch(self, jobid: JobId, path: str = MAIN, **_: object) -> Iterator[Event]:
        return iter(decode_eventlog(self._record.get(path, "")))

    def output(self, jobid: JobId, timeout: object = None) -> JobOutput:
        if job_archive.TRUNCATED in self._record:
            limit = job_archive.MAX_OUTPUT >> 20
            text = f"its output log, which adds about 100 bytes to each line, exceeded {limit} MiB and was not kept"
            raise FluxError(errno.EFBIG, f"{text}; story() shows the end. To keep all of it, use --output=FILE")
        if job_archive.LOST_OUTPUT in self._record:
            raise FluxError(errno.ENODATA, "its output was lost, because its instance was killed while it ran")
        log = OutputLog()
        for event in self.watch(jobid, job_archive.OUTPUT):
            log.add(event)
        log.finish()
        return log.output
