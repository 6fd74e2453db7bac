"""The spool of a nested instance: a file in which it records its jobs while they run.

An instance archives its jobs when it exits (``job_archive.py``), which it cannot do if it is killed, as after a node
failure. The spool is in the rundir of the test's instance, so it outlives every nested instance. Each line is JSON:
``[id, key, text]`` sets a key of a job's record, or appends to its event log.
Jobs mostly share their environment, so the line ``[id, "environment", {...}]`` is written only if it differs
from the previous job's.
"""

from __future__ import annotations

import json

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.job_archive import LOST_OUTPUT, MAX_OUTPUT, OUTPUT, TRUNCATED, Record
from pytest_flux.protocol.signed_jobspec import sign_none

DIRECTORY = "nested-jobs"
"""The directory for spools among the scratch files. Nested instances write spools only if a test has created it."""

VARIABLE = "PYTEST_FLUX_SPOOL"
"""The environment variable that names this directory to instances at any depth."""

SUBMISSIONS = "submissions"
"""The file beside that directory in which instances record all submissions, if ``--flux-verify`` has created it."""

ADMISSION_TABLES = ("ingest", "policy", "queues")
"""The configuration tables that are recorded with a submission."""

ENVIRONMENT = "environment"


def spool_path(directory: str, local_uri: str) -> str:
    """Return the path of the spool of the instance whose rank 0 listens at ``local_uri``."""
    return f"{directory}/{local_uri.removeprefix('local://').replace('/', '%')}"


class SpoolEncoder:
    """Turns the progress of jobs into lines of a spool."""

    def __init__(self) -> None:
        self._environment: object = {}

    def submitted(self, jobid: int, jobspec: object, environment: object) -> str:
        """Return the lines for a new job. ``jobspec`` does not contain the environment."""
        is_new, self._environment = (environment or {}) != self._environment, environment or {}
        first = json.dumps([jobid, ENVIRONMENT, self._environment]) + "\n" if is_new else ""
        return first + self.appended(jobid, "jobspec", json.dumps(jobspec))

    def appended(self, jobid: int, key: str, text: str) -> str:
        """Return the line that adds ``text`` to a job's record. Of long output, only the end is kept."""
        if key == OUTPUT and len(text) > MAX_OUTPUT:
            end = text[-MAX_OUTPUT:].partition("\n")[2]
            return self.appended(jobid, key, end) + self.appended(jobid, TRUNCATED, "")
        return json.dumps([jobid, key, text]) + "\n"


def decode_spool(spool: bytes) -> dict[int, Record]:
    """Return the records by job id. An incomplete last line is ignored. Raises ProtocolError."""
    records: dict[int, Record] = {}
    # Only the environment is read from the signed jobspec.
    signed = sign_none(b'{"attributes": {}}', 0)
    try:
        for jobid, key, value in map(json.loads, spool.split(b"\n")[:-1]):
            if key == ENVIRONMENT:
                signed = sign_none(json.dumps({"attributes": {"system": {key: value}}}).encode(), 0)
                continue
            record = records.setdefault(int(jobid), {"eventlog": ""})
            record[key] = record[key] + value if key == "eventlog" else value
            if key == "jobspec":
                record["J"] = signed
    except (ValueError, TypeError, RecursionError) as error:
        raise ProtocolError("invalid job spool", str(error)) from None
    for record in records.values():
        if OUTPUT not in record and '"name":"start"' in record["eventlog"]:
            record[LOST_OUTPUT] = ""
    return {jobid: record for jobid, record in records.items() if _is_job(record)}


def _is_job(record: Record) -> bool:
    # flux-core's journal also has the submissions that the job manager rejects, and ends them with `invalidate`.
    return bool(record["eventlog"]) and "jobspec" in record and '"name":"invalidate"' not in record["eventlog"]
