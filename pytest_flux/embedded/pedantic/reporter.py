"""Send the report of a leniency to a broker.

Commands send reports to their broker, and brokers send them to the instance in which they were started: the stderr of
a command or job is often what a test asserts on, so a report must not change it.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

from pytest_flux.protocol.errors import FluxError

if TYPE_CHECKING:
    from pytest_flux.client.connection import Connection

TOPIC = "connector-local.lenient"
"""``{text, forwarded?, code?}`` → empty, or EINVAL in pedantic mode. flux-core has no such request.

An empty text is not reported. A ``forwarded`` one was allowed by a nested instance, so pedantic mode reports it too.
"""

_TIMEOUT = 5.0


def ask(uri: str | None, text: str, *, is_forwarded: bool = False, code: str = "not-portable") -> bool | None:
    """Report ``text`` to a broker and return whether it allows that; None if no embedded broker answers."""
    if not uri or not uri.startswith("local://"):
        return None
    from pytest_flux.client.connection import Connection

    try:
        with Connection(uri, timeout=_TIMEOUT) as connection:
            connection.rpc(TOPIC, {"text": text, "forwarded": is_forwarded, "code": code}).get()
    except FluxError as error:
        return False if error.errnum == errno.EINVAL else None
    except (OSError, ValueError):
        return None
    return True


def is_lenient(uri: str) -> bool:
    """Return whether the broker at ``uri`` is an embedded one that is not pedantic."""
    return ask(uri, "") is True


def is_pedantic(connection: Connection) -> bool:
    """Return whether the broker at the other end of ``connection`` is a pedantic one."""
    try:
        connection.rpc(TOPIC, {"text": ""}).get()
    except FluxError as error:
        return error.errnum == errno.EINVAL
    return False
