"""Archive jobs that are about to be forgotten, so that tests can still inspect them (protocol/job_archive.py)."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING

from pytest_flux.embedded.broker.jobs.spool import Spool, is_wanted, own_spool
from pytest_flux.environment import scratch
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.stdlog import LOG_DEBUG, LOG_ERR
from pytest_flux.system.sockets import is_served

if TYPE_CHECKING:
    from pytest_flux.embedded.broker.core.attributes import Attributes
    from pytest_flux.embedded.broker.core.log import BrokerLog
    from pytest_flux.embedded.broker.jobs.manager import JobManager
    from pytest_flux.embedded.broker.kvs import Kvs


def spool_jobs(manager: JobManager, kvs: Kvs, attributes: Attributes) -> None:
    """Record the jobs of this nested instance from now on, if a test may ask for them."""
    if is_wanted(path := own_spool(attributes)):
        manager.events.listen(Spool(path, manager.reactor.call_soon, partial(_read, kvs)).record)


def archive_purged(kvs: Kvs, attributes: Attributes, log: BrokerLog, jobids: Iterable[int]) -> None:
    """Append jobs to the file of purged jobs. Only a nested instance creates that file; otherwise a test does."""
    flags = os.O_WRONLY | os.O_APPEND | (os.O_CREAT if "parent-kvs-namespace" in attributes else 0)
    try:
        with open(os.open(_purged_file(attributes), flags, 0o600), "wb") as file:
            file.writelines(_lines(kvs, jobids))
    except FileNotFoundError:
        pass
    except OSError as error:
        log.write(LOG_ERR, f"cannot archive purged jobs in {_purged_file(attributes)}: {error.strerror}")


def archive_in_parent(kvs: Kvs | None, attributes: Attributes, log: BrokerLog, jobids: Iterable[int]) -> None:
    """Store all jobs of this nested instance with the job that it runs in. This blocks, so call it last."""
    from pytest_flux.client.job_archive import store

    uri, namespace = attributes.get("parent-uri") or "", attributes.get("parent-kvs-namespace") or ""
    if not is_served(uri.removeprefix("local://")):
        return
    try:
        purged = []
        with suppress(FileNotFoundError), open(_purged_file(attributes), "rb") as file:
            purged = file.readlines()
            os.unlink(file.name)
        store(uri, namespace, job_archive.compress(chain(purged, () if kvs is None else _lines(kvs, jobids))))
        with suppress(FileNotFoundError):
            os.unlink(own_spool(attributes))
    except (OSError, ProtocolError) as error:
        # Job.jobs reports a missing archive. An error here would end up in the output of the user's job.
        log.write(LOG_DEBUG, f"cannot archive jobs in {uri}: {error}")


def _purged_file(attributes: Attributes) -> str:
    return f"{scratch.directory_of(attributes.get('rundir') or '')}/{job_archive.PURGED_FILE}"


def _lines(kvs: Kvs, jobids: Iterable[int]) -> Iterator[bytes]:
    return (job_archive.encode_job(jobid, partial(_read, kvs, jobid)) for jobid in jobids)


def _read(kvs: Kvs, jobid: int, key: str) -> str | None:
    try:
        return kvs.lookup(kvs_key(jobid, key)).decode("utf-8", "surrogateescape")
    except FluxError:
        return None
