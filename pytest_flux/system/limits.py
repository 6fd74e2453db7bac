"""The resource limits of processes, under the names that jobspecs use: ``nofile``, ``core``, ..."""

from __future__ import annotations

from pytest_flux.system.shadowing import import_standard

TYPE_CHECKING = False
if TYPE_CHECKING:
    import resource
else:
    # Import the standard module, even if the user's tests, which run in the same process, have a resource.py.
    resource = import_standard("resource")

KINDS: dict[str, int] = {
    name.removeprefix("RLIMIT_").lower(): kind for name, kind in vars(resource).items() if name.startswith("RLIMIT_")
}
"""The number of each limit that this system has."""

_OPEN_MAX = 10240
"""The largest number of open files in a process of macOS (sys/syslimits.h)."""

UNLIMITED = -1
"""The value for "unlimited" in jobspecs. Python's own value is different since 3.15."""


def soft_limits() -> dict[str, int]:
    """The soft limits of this process, by name."""
    limits = {name: resource.getrlimit(kind)[0] for name, kind in KINDS.items()}
    return {name: UNLIMITED if soft == resource.RLIM_INFINITY else soft for name, soft in limits.items()}


def own_limits() -> dict[int, tuple[int, int]]:
    """The soft and hard limits of this process, by number."""
    return {kind: resource.getrlimit(kind) for kind in KINDS.values()}


def raise_open_files() -> None:
    """Let this process open as many files as its hard limit allows, or leave the limit if the system refuses."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    # macOS has an infinite hard limit, but refuses an infinite soft one: it accepts OPEN_MAX.
    for limit in (hard, max(soft, _OPEN_MAX)):
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
        except (OSError, ValueError):
            continue
        return
