"""Connect the plugin itself to brokers. Faults that delay or disconnect clients do not affect these connections."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pytest_flux.client import waiting
from pytest_flux.environment import login_node
from pytest_flux.system.sockets import is_served
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.client import Flux

SPARE = "connector-local.spare"
"""The request by which a client asks an embedded broker to exempt it from faults. Real brokers ignore the request."""


def connect(uri: str, timeout: float | None = None, *, as_owner: bool = True, is_observer: bool = False) -> Flux:
    """Connect to a broker. ``timeout`` is the limit of each wait for a response. Raises OSError.

    With ``as_owner``, use the owner's socket if the broker has one. The connection's ``uri`` is still ``uri``.
    If it ``is_observer``, it runs beside the test, and its requests do not end the delays of races.
    """
    from pytest_flux.client import Flux

    # Connect to `uri` first: that waits for a broker that is starting, which has opened both sockets by then.
    flux = Flux(find_spared_uri(uri), timeout=timeout)
    if as_owner and (owner_uri := find_owner_uri(uri)) != uri:
        flux.close()
        flux = Flux(owner_uri, timeout=timeout)
    flux.uri = uri
    try:
        with waiting.real_time:
            flux.post(SPARE, {"observer": True} if is_observer else None)
    except BaseException:
        flux.close()
        raise
    return flux


def find_owner_uri(uri: str) -> str:
    """The URI of the owner's socket of the broker at ``uri``. That is ``uri`` itself unless the site has guests."""
    return _if_served(login_node.owner_uri(uri)) or uri


def find_spared_uri(uri: str) -> str:
    """The URI that reaches the broker at ``uri`` even during an outage. That is ``uri`` unless one was planned."""
    return _if_served(spared_socket(uri)) or uri


def spared_socket(address: str) -> str:
    """The path or URI of the socket that an outage does not affect: ``spare-0`` beside ``local-0``."""
    directory, name = os.path.split(address)
    # Keep the length if possible, because the path of a socket is limited.
    return f"{directory}/spare{name.removeprefix('local')}"


def _if_served(uri: str) -> str | None:
    path = uri.removeprefix("local://")
    return uri if uri.startswith("local://") and os.path.exists(path) and is_served(path) else None
