"""Archived jobs: copies of a job's KVS keys that outlive a purge, or the nested instance in which the job ran.

Flux forgets both kinds of job, but tests want to inspect them. A *record* maps keys of the job's KVS directory (RFC
16) to their text. An *archive* has one line of JSON for each job: ``[id, record]``. A nested instance compresses its
archive and stores it in the guest namespace of the job that it runs in, so that the archive stays with that job.

An installed Flux saves the inner jobs when the batch job exits, so purged ones are missing. If the batch job is
killed, its active jobs become FAILED with the exception ``instance-lost``, and their last events may be missing.
"""

from __future__ import annotations

import binascii
import json
import zlib
from collections.abc import Callable, Iterable

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.eventlog import decode_eventlog, encode_event, make_event

Record = dict[str, str]

GUEST_KEY = "pytest-flux-jobs"
"""The key in a job's guest namespace that holds the archive of the instance that ran in the job."""

NESTED = f"guest.{GUEST_KEY}"
OUTPUT = "guest.output"
KEYS = ("eventlog", "jobspec", "J", "R", OUTPUT, NESTED)

TRUNCATED = "truncated"
"""This key is present in a record if only the end of the job's output was kept."""

LOST_OUTPUT = "lost-output"
"""This key is present in a record if the job's instance was killed before it could save the job's output."""

INSTANCE_LOST = "instance-lost"
"""The type of the exception that we add to a job that was active when its instance was killed."""

MAX_OUTPUT = 1 << 20
"""The number of characters of a job's output log that are kept."""

MAX_ARCHIVE = 1 << 30
"""The largest archive that we decompress, in bytes."""

PURGED_FILE = "purged-jobs"
"""An embedded broker appends the jobs that it purges to this file in its rundir, if the file exists."""


def encode_job(jobid: int, read: Callable[[str], str | None]) -> bytes:
    """Return the line of an archive for one job. ``read`` returns the value of a key, or None if it is missing."""
    record = {key: value for key in KEYS if (value := read(key)) is not None}
    if len(record.get(OUTPUT, "")) > MAX_OUTPUT:
        record[OUTPUT] = record[OUTPUT][-MAX_OUTPUT:].partition("\n")[2]
        record[TRUNCATED] = ""
    return json.dumps([jobid, record]).encode() + b"\n"


def decode_jobs(archive: bytes) -> dict[int, Record]:
    """Return the records by job id. An incomplete last line is ignored, because it may still be being written."""
    try:
        return {int(jobid): dict(record) for jobid, record in map(json.loads, archive.split(b"\n")[:-1])}
    except (ValueError, TypeError, RecursionError) as error:
        raise ProtocolError("invalid job archive", str(error)) from None


def close_log(record: Record, timestamp: float) -> None:
    """End the event log of a job whose instance was killed, with a fatal exception at ``timestamp``."""
    last = decode_eventlog(record["eventlog"])[-1]
    if last["name"] != "clean":
        context = {"type": INSTANCE_LOST, "severity": 0, "note": "its instance was killed"}
        events = [("exception", context), ("clean", None)]
        timestamp = max(timestamp, last["timestamp"])
        record["eventlog"] += "".join(encode_event(make_event(*event, timestamp=timestamp)) for event in events)


def compress(lines: Iterable[bytes]) -> bytes:
    """Compress an archive into one line of base64. Jobs share most of their environment, so this saves a lot."""
    compressor = zlib.compressobj(1)
    return binascii.b2a_base64(b"".join([*map(compressor.compress, lines), compressor.flush()]))


def decompress(text: str) -> bytes:
    """Undo :func:`compress`. ``text`` has several lines if the job ran several instances. Raises ProtocolError."""
    archive = b""
    for line in text.split():
        decompressor = zlib.decompressobj()
        try:
            archive += decompressor.decompress(binascii.a2b_base64(line), max(MAX_ARCHIVE - len(archive), 1))
        except (ValueError, zlib.error) as error:
            raise ProtocolError("invalid job archive", str(error)) from None
        if not decompressor.eof:
            raise ProtocolError(f"job archive is incomplete or larger than {MAX_ARCHIVE} bytes")
    return archive
