"""Read the private state of a FluxExecutor's thread, in order to adopt it (``earlier_threads.py``)."""

from __future__ import annotations

import threading
from typing import Any

from pytest_flux.clock.following.packages import BINDINGS
from pytest_flux.clock.following.stretch import EXECUTOR


def _private(thread: threading.Thread, name: str) -> Any:  # noqa: ANN401
    return getattr(thread, f"_FluxExecutorThread__{name}", None)


def can_follow(thread: threading.Thread) -> bool:
    """Whether this is a thread of a FluxExecutor that uses our bindings. Those of libflux wait in C code."""
    handle = getattr(_private(thread, "flux_handle"), "handle", None)
    return type(thread).__module__ == EXECUTOR and type(handle).__module__.startswith(BINDINGS)


def has_work(thread: threading.Thread) -> bool:
    """Whether the next poll of an executor's thread may find a job, or the request to shut down."""
    jobs, shutdown = _private(thread, "packages_to_handle"), _private(thread, "exit_event")
    return jobs is None or shutdown is None or bool(jobs) or shutdown.is_set()


def stop_if_finished(thread: threading.Thread) -> bool:
    """If an executor has been shut down and has no jobs, stop its reactor as its next poll would, and return True."""
    shutdown, futures = _private(thread, "exit_event"), _private(thread, "running_user_futures")
    if shutdown is None or not shutdown.is_set() or futures != set() or _private(thread, "packages_to_handle"):
        return False
    _private(thread, "flux_handle").reactor_stop()
    return True
