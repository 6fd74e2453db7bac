"""Report the requests of an owner's test that a guest of the same site could not make.

Services reject most of them by the roles of a method. The rules here repeat the checks that depend on the payload;
``tests/embedded/broker/guests/test_reports.py`` runs each case in both roles, so that the two cannot drift apart.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from pytest_flux import findings
from pytest_flux.environment.login_node import NEEDS_OWNER
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.job_state import FLAG_NOVALIDATE, FLAG_WAITABLE, URGENCY_DEFAULT

if TYPE_CHECKING:
    from pytest_flux.protocol.message import Message

_NAMES = {
    "cron.": "flux cron",
    "job-manager.drain": "flux queue drain",
    "job-manager.events-journal": "the job manager's journal",
    "job-manager.idle": "flux queue idle",
    "job-manager.jobtap": "flux jobtap",
    "job-manager.purge": "flux job purge",
    "job-manager.queue-": "starting, stopping, enabling or disabling queues",
    "job-manager.wait": "flux job wait",
    "log.dmesg": "flux dmesg",
    "resource.drain": "flux resource drain",
    "resource.undrain": "flux resource undrain",
    "rexec.": "flux exec",
}
"""Names that users know, by the start of a topic."""


def report(what: str) -> None:
    """Report a finding, and print it for the users of `flux-start`."""
    what = " ".join(what[:200].splitlines())
    findings.report(findings.Finding("needs-owner", what))
    try:
        os.write(2, f"{NEEDS_OWNER}{what}\n".encode(errors="backslashreplace"))
    except OSError:
        # A closed stderr must not fail the request.
        return


def check_request(message: Message, *, is_for_owner: bool) -> None:
    """Report a request if its method ``is_for_owner``, or if its payload needs the owner's rights."""
    topic = message.topic or ""
    if is_for_owner:
        if not message.wants_response:
            # Such requests belong to an earlier one, or tell a service that its client has gone.
            return
        report(next((name for start, name in _NAMES.items() if topic.startswith(start)), f"the request {topic}"))
        return
    try:
        reasons = _owner_rights_in(topic, message.json(bounded=True)) if message.payload else []
    except ProtocolError, TypeError:
        # The service rejects the request, whoever sends it.
        return
    for reason in reasons:
        report(reason)


def _owner_rights_in(topic: str, payload: dict[str, Any]) -> list[str]:
    rules = {}
    if topic == "job-ingest.submit":
        rules = {
            "waitable jobs": payload.get("flags", 0) & FLAG_WAITABLE,
            "the flag novalidate": payload.get("flags", 0) & FLAG_NOVALIDATE,
        }
    if topic in ("job-ingest.submit", "job-manager.urgency"):
        rules[f"urgency above {URGENCY_DEFAULT}"] = payload.get("urgency", 0) > URGENCY_DEFAULT
    elif topic in ("job-manager.raiseall", "job-manager.killall"):
        rules["cancelling or signalling the jobs of all users"] = payload.get("userid") != os.getuid()
    elif topic == "service.add":
        rules["registering a service"] = not str(payload.get("service")).startswith(f"{os.getuid()}-")
    elif topic.startswith(("kvs.", "kvs-watch.")):
        rules["the primary KVS namespace"] = payload.get("namespace") == "primary"
    return [reason for reason, applies in rules.items() if applies]
