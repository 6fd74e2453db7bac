"""Jobs and instances without a broker, for fast tests of the logic."""

from __future__ import annotations

import errno
import json
from types import SimpleNamespace

from pytest_flux import FluxError, Job
from pytest_flux.client.job_archive import archived_flux
from pytest_flux.client.jobs import Jobs
from pytest_flux.client.jobspec import from_command
from pytest_flux.instance.history.sources import JobSource
from pytest_flux.protocol import job_archive
from pytest_flux.protocol.eventlog import decode_eventlog, encode_event, make_event
from pytest_flux.protocol.jobspec import set_path
from pytest_flux.protocol.signed_jobspec import sign_none

STARTED = [("alloc", {}), ("start", {})]
DONE = [*STARTED, ("finish", {"status": 0}), ("clean", {})]
R = {
    "version": 1,
    "execution": {"R_lite": [{"rank": "2,5", "children": {"core": "0-3", "gpu": "0"}}], "nodelist": ["n[2,5]"]},
}


def exception(kind, severity=0):
    return "exception", {"type": kind, "severity": severity, "note": ""}


def record(command=("true",), events=DONE, *, system=None, env=None, submit=None, at=100.0, keys=None, **counts):
    """The KVS keys of a job. Its events are a second apart, and ``system`` has attributes by dotted path."""
    jobspec = from_command(list(command), **counts)
    jobspec["attributes"] = {"system": {"duration": 0}}
    for path, value in (system or {}).items():
        set_path(jobspec, f"attributes.system.{path}", value)
    first = ("submit", {"userid": 0, "urgency": 16, "flags": 0, "version": 1, **(submit or {})})
    events = [first, ("validate", {}), ("depend", {}), ("priority", {}), *events]
    log = "".join(encode_event(make_event(*event, timestamp=at + index)) for index, event in enumerate(events))
    signed = sign_none(json.dumps({"attributes": {"system": {"environment": env or {}}}}).encode(), 0)
    return {"eventlog": log, "jobspec": json.dumps(jobspec), "J": signed, "R": json.dumps(R), **(keys or {})}


def batch(inner, events=DONE, *, uri="local:///missing/inner/local-0", **how):
    """The record of a job in which an instance has run. ``inner`` has its archived records, or is None."""
    lines = [job_archive.encode_job(jobid, each.get) for jobid, each in (inner or {}).items()]
    keys = {} if inner is None else {job_archive.NESTED: job_archive.compress(lines).decode()}
    how.setdefault("command", ["flux", "broker"])
    return record(events=[*events[:2], ("memo", {"uri": uri}), *events[2:]], keys=keys, **how)


class FakeFlux:
    """A connection to an instance that has the jobs in ``records``. ``topics`` lists the requests so far."""

    uri, interrupted, is_closed = "local:///missing/outer/local-0", False, False

    def __init__(self, records):
        self.records, self.topics, self.timeout, self.error = records, [], 60.0, None
        self.jobs = Jobs(self)
        self.jobs.result = lambda jobid, _=None: archived_flux(self.records[jobid]).jobs.result(jobid)

    def rpc(self, topic, payload=None, **_):
        self.topics.append(topic)
        if self.error is not None:
            raise self.error
        if topic == "job-info.lookup":
            if payload["id"] not in self.records:
                raise FluxError(errno.ENOENT)
            return archived_flux(self.records[payload["id"]]).rpc(topic, payload)
        if topic == "job-manager.events-journal":
            logs = [
                {"id": jobid, "events": decode_eventlog(each["eventlog"])} for jobid, each in self.records.items()
            ]
            responses = iter([*logs, {"id": -1}])
            return SimpleNamespace(get=lambda: next(responses), cancel=lambda _: None, abandon=lambda: None)
        stats = {"max_jobid": max(self.records, default=0), "active_jobs": 1, "inactive_jobs": len(self.records) - 1}
        return SimpleNamespace(get=lambda _=None: {**stats, "now": 1000.0, "value": "0.88.0"})

    def close(self):
        self.is_closed = True


def jobs_of(records, environ=None):
    """The jobs of an instance that has these records, by id. The test is taken to have started with ``environ``."""
    flux = FakeFlux(records)
    source = JobSource(lambda: flux)
    source.inherited_environ = lambda: environ or {}
    return [Job(jobid, source.connect, 60, source) for jobid in records]


def job(*arguments, **how):
    return jobs_of({1: record(*arguments, **how)})[0]
