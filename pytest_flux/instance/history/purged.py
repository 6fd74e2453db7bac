"""Keep the jobs that are purged during a test.

Recording every job as it is submitted would slow down the many tests that never ask for their jobs. So each engine
does the least that keeps a purged job within reach.
"""

from __future__ import annotations

import errno
import re
import threading
from contextlib import suppress

from pytest_flux.client.control_connection import connect
from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.environment import scratch
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.job_archive import KEYS, PURGED_FILE, Record, decode_jobs
from pytest_flux.system.unpatched import open, os


class PurgedJobs:
    """The purged jobs of an instance that keeps none."""

    def records(self, present: set[int]) -> dict[int, Record]:
        """Return the records of the purged jobs. ``present`` holds the ids of jobs that are known to exist."""
        return {}

    def find(self, jobid: int) -> Record | None:
        """Return the record of a job that the instance no longer knows."""
        return None

    def close(self) -> None:
        """Stop keeping purged jobs."""


class PurgedFile(PurgedJobs):
    """An embedded broker appends purged jobs to a file, as long as that file exists."""

    def __init__(self, rundir: str) -> None:
        # The link to a long rundir may disappear before we close.
        self._path = f"{scratch.directory_of(os.path.realpath(rundir))}/{PURGED_FILE}"
        self._is_ours = False
        self._position = 0
        self._records: dict[int, Record] = {}
        self._lock = threading.Lock()

    def create(self, *, exclusive: bool) -> PurgedFile:
        """Ask the broker to keep purged jobs. Without ``exclusive``, other processes read the file too."""
        self._is_ours = exclusive
        os.close(os.open(self._path, os.O_WRONLY | os.O_CREAT | (os.O_TRUNC if exclusive else 0), 0o600))
        return self

    def records(self, present: set[int]) -> dict[int, Record]:
        """See PurgedJobs."""
        with self._lock, suppress(FileNotFoundError), open(self._path, "rb") as file:
            file.seek(self._position)
            new = file.read()
            self._position += new.rfind(b"\n") + 1
            self._records.update(decode_jobs(new))
        return self._records

    def find(self, jobid: int) -> Record | None:
        """See PurgedJobs."""
        return self._records.get(jobid) or self.records(set()).get(jobid)

    def close(self) -> None:
        """See PurgedJobs."""
        if self._is_ours:
            with suppress(OSError):
                os.unlink(self._path)


class PurgedRoots(PurgedJobs):
    """flux-core announces each new root of its KVS, and a purged job can still be read from an earlier root.

    The announcements queue up in the broker until we need them.
    """

    def __init__(self, uri: str, timeout: float | None) -> None:
        self._flux = connect(uri, timeout)
        self._lock = threading.Lock()
        # For each job, the root after the last change of its event log.
        self._roots: dict[int, str] = {}
        self._records: dict[int, Record] = {}
        try:
            self._flux.subscribe(f"kvs.namespace-{PRIMARY}-setroot")
        except BaseException:
            self._flux.close()
            raise

    def records(self, present: set[int]) -> dict[int, Record]:
        """See PurgedJobs."""
        with self._lock:
            self._catch_up()
            return {jobid: record for jobid in self._roots.keys() - present if (record := self._read(jobid))}

    def find(self, jobid: int) -> Record | None:
        """See PurgedJobs."""
        with self._lock:
            self._catch_up()
            return self._read(jobid)

    def _catch_up(self) -> None:
        # The response follows the announcements of all earlier commits. If rank 0 was restarted, there are no more.
        with suppress(ConnectionError):
            Kvs(self._flux, PRIMARY).root()
        while self._flux.events:
            announcement = self._flux.events.popleft().json()
            for key in announcement.get("keys") or ():
                if match := re.fullmatch(r"job((?:\.[0-9a-f]{4}){4})\.eventlog", key):
                    self._roots[int(match[1].replace(".", ""), 16)] = announcement["rootref"]

    def _read(self, jobid: int) -> Record | None:
        if jobid not in self._records and jobid in self._roots:
            kvs, record = Kvs(self._flux, PRIMARY, at=self._roots[jobid]), {}
            for key in KEYS:
                try:
                    record[key] = kvs.get_text(kvs_key(jobid, key))
                except FluxError as error:
                    if error.errnum not in (errno.ENOENT, errno.ENOTSUP):
                        raise
            if '"name":"clean"' not in record.get("eventlog", ""):
                # Only finished jobs are purged. This one was submitted a moment ago, or rejected.
                return None
            self._records[jobid] = record
        return self._records.get(jobid)

    def close(self) -> None:
        """See PurgedJobs."""
        self._flux.close()
