"""Classify the requests of clients by what they can learn about a race."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.broker.races.steps import GROUPS, LOSS, OUTPUT, RELEASE, SCHEDULE, START
from pytest_flux.protocol.errors import ProtocolError

if TYPE_CHECKING:
    from pytest_flux.protocol.message import Message

JOB_SERVICES = frozenset(("job-info", "job-list", "job-manager", "resource", "sched"))
ABOUT_JOBS = frozenset((*JOB_SERVICES, "job-ingest"))
ABOUT_BROKERS = frozenset(("groups", "overlay", "resource", "sched"))
LOADED_BY_RC1 = frozenset((*JOB_SERVICES, "content", "cron", "job-exec", "job-ingest", "kvs", "kvs-watch"))

WATCHES = frozenset(("job-info.eventlog-watch", "job-list.list-id", "job-manager.events-journal", "kvs-watch.lookup"))
"""Requests that can tell a client about each step of a job."""
AFTER_COMMIT = frozenset(
    (*WATCHES, "job-info.update-watch", "job-list.job-stats", "job-manager.drain", "job-manager.idle")
)
WAITS = frozenset((*AFTER_COMMIT, "job-manager.wait", "groups.get"))
"""Requests that wait for jobs."""

_RACES_OF_TOPICS = {
    "job-manager.kill": (SCHEDULE, START),
    "job-manager.raise": (START,),
    "job-info.update-lookup": (SCHEDULE,),
    "job-list.list": (RELEASE,),
    "job-list.list-id": (RELEASE,),
    "groups.get": (GROUPS,),
    "overlay.health": (LOSS,),
    "resource.status": (LOSS,),
    "resource.sched-status": (LOSS,),
}
_RACES_OF_KEYS = {"R": (SCHEDULE,), "eventlog": (RELEASE,), "guest.output": (SCHEDULE, START, OUTPUT)}


def races_of(message: Message) -> tuple[str, ...]:
    """The steps whose delay makes a request fail, or gives it an outdated answer."""
    if message.topic == "job-info.lookup" and isinstance(keys := payload_of(message).get("keys"), list):
        return tuple(step for key, steps in _RACES_OF_KEYS.items() if key in keys for step in steps)
    steps = _RACES_OF_TOPICS.get(message.topic or "", ())
    # The bindings stream a list of jobs only to get it in parts.
    is_watching = message.is_streaming and message.topic != "job-list.list"
    is_waiting = is_watching or (message.topic == "job-list.list-id" and is_wait(message))
    return () if is_waiting else steps


def sees_commit(message: Message, job_id: int) -> bool:
    """Whether a waiting request would reveal a job's hidden event. Watchers of the main eventlog are held instead."""
    payload = payload_of(message)
    is_held = message.topic == "job-info.eventlog-watch" and payload.get("path") == "eventlog"
    return not is_held and job_of(payload) in (0, job_id)


def is_wait(message: Message) -> bool:
    """Whether a request waits for a change, rather than looks at the current state."""
    if message.topic == "job-list.list-id":
        return bool(payload_of(message).get("state"))
    return message.topic in WAITS


def moves_time(message: Message) -> bool:
    """Whether a request to the clock expects everything that is due to have happened. The others only watch it."""
    if message.topic == "clock.look":
        return not payload_of(message).get("keep_delays")
    return message.topic in ("clock.advance", "clock.next")


def keeps_delays(message: Message) -> bool:
    """Whether a request only asks which jobs exist, for ``program()``. The test learns nothing from it."""
    return message.topic == "job-manager.list" and bool(payload_of(message).get("keep_delays"))


def payload_of(message: Message) -> dict[str, Any]:
    """The payload of a request; empty if it is malformed, which its service will report."""
    try:
        return message.json(bounded=True)
    except ProtocolError:
        return {}


def job_of(payload: dict[str, Any]) -> int:
    """The id of the job that a request is about; 0 if it is about all jobs or none."""
    job_id = payload.get("id")
    return job_id if isinstance(job_id, int) and job_id > 0 else 0
