"""Kill the children that keep Python from exiting. It joins threads, pools and processes without a timeout."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from pytest_flux.environment.ownership.process import Process, kill_each
from pytest_flux.system import pipes
from pytest_flux.system.unpatched import _thread, time

_GRACE_PERIOD = 2.0


def kill_if_exit_hangs(find: Callable[[], list[Process]], origin: str) -> None:
    """Call ``find`` if the exit takes more than a moment, and kill its processes. ``origin`` is for the message."""
    is_running = _thread.allocate_lock()
    is_running.acquire()

    def watch() -> None:
        is_running.acquire()
        time.sleep(_GRACE_PERIOD)
        found = find()
        for process in found:
            line = f"pytest-flux: killing process {process.pid} {origin}, which blocks the exit\n"
            with suppress(OSError):
                pipes.write(2, line.encode())
        kill_each(found)

    # The functions of atexit run only after those joins, and Python 3.12 starts no thread during its exit.
    if register := getattr(threading, "_register_atexit", None):
        register(is_running.release)
        _thread.start_new_thread(watch, ())
