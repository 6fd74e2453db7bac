"""Support for older releases of flux-core, whose answers differ.

Where possible, we do not ask for the broker's version, because its answers show whether it is an older release. If a
method is unknown, :func:`ask` repeats the request under the method's other name. :func:`answers_of_job_list` stops
reading after the only answer that an old broker sends. What cannot be hidden is in ``protocol/changes.py``.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator

from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.message import NODEID_ANY
from pytest_flux.protocol.release import parse_release

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from pytest_flux.client.connection import Connection, Payload, Rpc
    from pytest_flux.protocol.changes import Change


OTHER_NAMES = {
    "event.publish": "overlay.publish",  # the name in a few releases
    "module.list": "broker.lsmod",  # the name before changes.MODULE_SERVICE
    "module.remove": "broker.rmmod",  # the name before changes.MODULE_SERVICE
}
"""The names that the same methods have in other releases."""


def ask(
    flux: Connection, topic: str, payload: Payload = None, *, nodeid: int = NODEID_ANY, timeout: float | None = None
) -> dict[str, Any]:
    """Request a method under the name that it has in the broker's release. Raises the same errors as ``Rpc.get``."""
    try:
        return flux.rpc(topic, payload, nodeid=nodeid).get(timeout)
    except FluxError as error:
        other = OTHER_NAMES.get(topic)
        if error.errnum != errno.ENOSYS or other is None:
            raise
        try:
            return flux.rpc(other, payload, nodeid=nodeid).get(timeout)
        except FluxError as second:
            # If the method is missing under both names, raise the error with the name that the caller knows.
            raise (error if second.errnum == errno.ENOSYS else second) from None


def version_without(flux: Connection, change: Change) -> str:
    """The version of a real broker that is too old for a change; otherwise ''. Raises OSError."""
    version: str = flux.rpc("attr.get", {"name": "version"}).get()["value"]
    # An embedded broker reports the version of the site that it models.
    if change.is_in(parse_release(version)) or not is_real_broker(flux):
        return ""
    return version


def is_real_broker(flux: Connection, timeout: float | None = None) -> bool:
    """Whether the broker is flux-core's. Raises OSError."""
    try:
        # Only an embedded broker has this method.
        flux.rpc("connector-local.lenient", {"text": "", "forwarded": False}).get(timeout)
    except FluxError as error:
        return error.errnum in (errno.ENOSYS, errno.EPERM)
    return False


def answers_of_job_list(rpc: Rpc) -> Iterator[dict[str, Any]]:
    """Yield the answers to a streaming request ``job-list.list``.

    Brokers without ``STREAMED_JOB_LIST`` send one answer, which has no version, and never end the stream.
    """
    is_first = True
    for answer in rpc:
        yield answer
        if is_first and "version" not in answer:
            rpc.abandon()
            return
        is_first = False


def running_housekeeping(stats: dict[str, Any]) -> dict[str, Any]:
    """Return the running housekeeping, by job id, from an answer to ``job-manager.stats-get``.

    The answer of a release without housekeeping lacks the key.
    """
    running: dict[str, Any] = stats["housekeeping"]["running"] if "housekeeping" in stats else {}
    return running
