"""Values of FLUX_URI at which no instance can listen. Without the variable, Flux would use the system instance.

Nobody can create these paths. Flux quotes a missing socket in its error, so each name gives the reason.
"""

from pytest_flux.system.unpatched import os

_PARENT = "local:///proc/pytest-flux/"

BLOCK_ENDED = f"{_PARENT}the-environ-block-around-this-fixture-has-ended"
ISOLATED = f"{_PARENT}your-flux-is-hidden--request-flux_instance-or-set-flux_isolate=false"
LEFT_OPEN = f"{_PARENT}an-environ-block-is-still-open"
STOPPED = f"{_PARENT}the-instance-has-stopped"
UNCOVERED = f"{_PARENT}the-system-instance-is-no-longer-hidden"


def is_dead(uri: str) -> bool:
    """Whether this is one of the addresses above."""
    return uri.startswith(_PARENT)


def is_missing(uri: str) -> bool:
    """Whether this address names a local socket that does not exist, such as that of a stopped instance."""
    return uri.startswith("local://") and not os.path.exists(uri.removeprefix("local://"))
