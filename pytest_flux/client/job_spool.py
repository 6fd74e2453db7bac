"""Write the spool of a nested instance of an installed Flux (``protocol/job_spool.py``), by following its journal."""

from __future__ import annotations

import binascii
import errno
import json
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from pytest_flux.client.control_connection import connect
from pytest_flux.client.job_archive import read_key
from pytest_flux.client.kvs import PRIMARY, Kvs
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.eventlog import encode_event
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.job_spool import SpoolEncoder, spool_path
from pytest_flux.protocol.jobspec import system_attributes
from pytest_flux.system.current_process import FIRST_OTHER, open_descriptors
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection


def spool_in_background(uri: str, directory: str) -> None:
    """Fork a process that writes the spool until the instance at ``uri`` exits. flux-core's rc1 calls this."""
    # Older brokers pass rc1 further copies of its output pipes, and wait until all of them are closed.
    os.closerange(FIRST_OTHER, max(open_descriptors()) + 1)
    with suppress(OSError, ProtocolError), connect(uri, None) as flux:
        # This raises an error if the instance is not a job.
        flux.getattr("parent-kvs-namespace")
        with open(spool_path(directory, flux.getattr("local-uri")), "x", encoding="ascii") as file:
            journal = flux.rpc("job-manager.events-journal", {"full": True}, nodeid=0, streaming=True)
            if os.fork():
                return
            encoder = SpoolEncoder()
            for response in journal:
                for line in _encode_response(flux, encoder, response):
                    file.write(line)
                    file.flush()


def _encode_response(flux: Connection, encoder: SpoolEncoder, response: dict[str, Any]) -> Iterator[str]:
    jobid = response["id"]
    if "jobspec" in response:
        yield encoder.submitted(jobid, response["jobspec"], _read_environment(flux, jobid))
    if "R" in response:
        yield encoder.appended(jobid, "R", json.dumps(response["R"]))
    for event in response["events"]:
        if event["name"] != "annotations":
            yield encoder.appended(jobid, "eventlog", encode_event(event))
        if event["name"] == "clean":
            for key in (job_archive.OUTPUT, job_archive.NESTED):
                if (text := read_key(flux, jobid, key)) is not None:
                    yield encoder.appended(jobid, key, text)


def _read_environment(flux: Connection, jobid: int) -> object:
    try:
        # job-info does not know the job until its event log is committed.
        signed = Kvs(flux, PRIMARY).get_text(kvs_key(jobid, "J"))
    except FluxError as error:
        if error.errnum != errno.ENOENT:
            raise
        # The job has been rejected or purged since its submit event, and its keys have been removed.
        return None
    # J is HEADER.JOBSPEC.SIGNATURE.
    return system_attributes(json.loads(binascii.a2b_base64(signed.split(".")[1]))).get("environment")
