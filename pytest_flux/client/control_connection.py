"""Connect the plugin itself to brokers. Faults that delay or disconnect clients do not affect these connections."""

from __future__ import annotations

from pytest_flux.system import waiting

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.client import Flux

SPARE = "connector-local.spare"
"""The request by which a client asks an embedded broker to exempt it from faults. Real brokers ignore the request."""


def connect(uri: str, timeout: float | None = None) -> Flux:
    """Connect to a broker. ``timeout`` is the limit of each wait for a response. Raises OSError."""
    from pytest_flux.client import Flux

    flux = Flux(uri, timeout=timeout)
    try:
        with waiting.real_time:
            flux.post(SPARE)
    except BaseException:
        flux.close()
        raise
    return flux
