"""The finding for running out of descriptors or processes, which would otherwise look like a fault of a job."""

from __future__ import annotations

import errno

from pytest_flux.findings import Finding
from pytest_flux.system.limits import UNLIMITED, soft_limits


def shortage_of(errnum: int | None, who: str) -> Finding | None:
    """Describe the limit behind an error of this process, if any. EAGAIN must come from a new process or thread."""
    # Descriptors on their way through a socket count against the same limit.
    if errnum in (errno.EMFILE, errno.ETOOMANYREFS):
        lack = f"file descriptors (ulimit -n is {_limit('nofile')})"
    elif errnum == errno.ENFILE:
        lack = "file descriptors (the machine's fs.file-max)"
    elif errnum == errno.EAGAIN:
        lack = f"processes (ulimit -u is {_limit('nproc')}, and a container's pids.max also applies)"
    else:
        return None
    return Finding("system-limit", f"{who} ran out of {lack}", "raise the limit, or run fewer tasks at a time")


def _limit(name: str) -> int | str:
    value = soft_limits()[name]
    return "unlimited" if value == UNLIMITED else value
