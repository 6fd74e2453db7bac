"""Read the end of a job's output log (RFC 24), without decoding all of it.

The log adds about 100 bytes to each line of output, so a few megabytes of short lines make a response that takes
seconds to build. The owner of an instance can instead load the log's blobs one by one, starting with the last.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pytest_flux.client.job_archive import read_key
from pytest_flux.client.kvs import PRIMARY, TREEOBJ, value_of
from pytest_flux.protocol.blobref import decode_blobref
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.eventlog import decode_event
from pytest_flux.protocol.fluid import encode_fluid
from pytest_flux.protocol.ioencode import decode_io
from pytest_flux.protocol.job_archive import OUTPUT
from pytest_flux.protocol.treeobj import VALREF

if TYPE_CHECKING:
    from pytest_flux.client.handle import Flux
    from pytest_flux.protocol.eventlog import Event

_LOOKUP_TIMEOUT = 2.0
_TIMEOUT = 30.0
"""Seconds for each response that has data. A guest gets the whole log in one."""


def read_end(flux: Flux, jobid: int, *, stdout: float, stderr: float) -> list[Event]:
    """The events of the log, in order. Of the data events, keep only enough for so many bytes of each stream."""
    events, wanted = [], {"stdout": stdout, "stderr": stderr}
    skipped: list[bytes] = []
    for line in _lines_from_end(flux, jobid):
        # These cannot be part of the data, where quotes are escaped.
        if b'"name":"data"' in line and any(map(line.__contains__, skipped)):
            continue
        events.append(event := decode_event(line.decode(errors="replace")))
        if event["name"] == "data" and (piece := decode_io(event["context"])).stream in wanted:
            wanted[piece.stream] -= len(piece.data)
            skipped = [f'"stream":"{stream}"'.encode() for stream in wanted if wanted[stream] <= 0]
    return events[::-1]


def _lines_from_end(flux: Flux, jobid: int) -> Iterator[bytes]:
    start = b""
    for blob in _blobs_from_end(flux, jobid):
        # The first line may have begun in the previous blob.
        start, *lines = (blob + start).split(b"\n")
        yield from filter(None, reversed(lines))
    if start:
        yield start


def _blobs_from_end(flux: Flux, jobid: int) -> Iterator[bytes]:
    request = {"key": f"{encode_fluid(jobid, 'kvs')}.{OUTPUT}", "namespace": PRIMARY, "flags": TREEOBJ}
    try:
        # Other ranks may not have seen the last lines yet.
        entry = value_of(flux.rpc("kvs.lookup", request, nodeid=0).get(_LOOKUP_TIMEOUT))
    except (FluxError, TimeoutError):
        # We are a guest, the job is archived or has no output, or a fault delays the KVS.
        yield (read_key(flux, jobid, OUTPUT, _TIMEOUT) or "").encode()
        return
    if entry.type == VALREF:
        for ref in reversed(entry.data):
            yield flux.rpc("content.load", decode_blobref(ref)).get_bytes(_TIMEOUT)
    else:
        yield entry.value()
