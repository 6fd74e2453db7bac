"""Tell the test that a limit of the embedded broker has ended a job.

To the tested code, such a job looks like an application that failed, so a test of error handling would pass for the
wrong reason. The report goes to the log of the outermost instance, where the plugin looks for it.
"""

from __future__ import annotations

import contextlib
import os

from pytest_flux.client.connection import Connection
from pytest_flux.client.control_connection import find_owner_uri
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.limits import JOB_ENDED_BY_LIMIT
from pytest_flux.protocol.stdlog import LOG_CRIT, LogEntry, encode_entry

_TIMEOUT = 10.0


def report_limit(attributes: Attributes, job: str, reason: str) -> None:
    """Report that the job with the id ``job`` has failed for ``reason``."""
    path = (attributes.get("jobid-path") or "").rstrip("/")
    text = f"{JOB_ENDED_BY_LIMIT} {f'{path}/{job}'.lstrip('/')}: {reason}"
    uri = attributes.get("parent-uri")
    with contextlib.suppress(OSError):
        if not uri:
            os.write(2, f"{text}\n".encode())
        while uri:
            # Blocking is safe: an enclosing instance never waits for a nested one. Guests may not write to its log.
            with Connection(find_owner_uri(uri), timeout=_TIMEOUT) as outer:
                try:
                    uri = outer.rpc("attr.get", {"name": "parent-uri"}).get()["value"]
                except FluxError:
                    uri = None
                if not uri:
                    entry = LogEntry(LOG_CRIT, 1, "-", "0", "job-exec", str(os.getpid()), text)
                    outer.rpc("log.append", encode_entry(entry)).get()
