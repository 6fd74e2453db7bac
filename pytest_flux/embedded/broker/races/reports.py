"""Tell the user which race a request has lost. The report of a test shows this only if the test fails."""

from __future__ import annotations

from pytest_flux import findings
from pytest_flux.embedded.broker.races.steps import (
    EVENTLOG,
    GROUPS,
    KVS,
    LOSS,
    OUTPUT,
    RELEASE,
    SCHEDULE,
    SERVICES,
    START,
)
from pytest_flux.protocol.fluid import f58
from pytest_flux.protocol.message import FLAG_OWN, Message

# flux-core's resource module learns of a loss later than its overlay.
_AFTER_LOSS = (
    'the response to resource.monitor-waitup with {{"up": REMAINING_NODES}}; a streaming overlay.health covers only '
    "the overlay's status"
)
_RACES = {
    SCHEDULE: ("{job} was not scheduled yet", "the event `alloc`"),
    START: ("{job} had no tasks and no guest.output yet", "the event `shell.start` in guest.exec.eventlog"),
    OUTPUT: ("the latest output of {job} was not stored yet", "the output itself, or for the event `finish`"),
    RELEASE: ("{job} had finished, but was still in CLEANUP and had no result", "the event `clean`"),
    EVENTLOG: ("the eventlog of {job} did not have the event `{event}` yet", "the event `{event}`"),
    KVS: ("another rank had not seen the latest KVS commit yet", "the commit with `flux kvs wait VERSION`"),
    SERVICES: ("a new instance had not loaded its services yet", "the response to state-machine.wait"),
    LOSS: ("the node of a dead broker was still up", _AFTER_LOSS),
    GROUPS: ("the latest change of a group was not listed yet", "the change with a streaming groups.get"),
}
"""For each race, what the racy request finds, and what correct code waits for, as in docs/pedantic.rst."""


def report_lost(race: str, request: Message, job_id: int = 0, event: str = "") -> None:
    """Report that a request has come too early. ``event`` is the one that an outdated eventlog lacks."""
    if request.flags & FLAG_OWN:
        return
    state, awaited = (text.format(job=f"job {f58(job_id)}", event=event) for text in _RACES[race])
    fact = f"a {request.topic} request lost a race, as it can on flux-core: {state}"
    findings.report(findings.Finding("race-lost", fact, f"wait for {awaited}", job_id or None))
