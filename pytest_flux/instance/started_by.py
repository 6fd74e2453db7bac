"""End the programs that a test or fixture has left running.

Stopping or restoring an instance misses two kinds of processes: programs that were started beside it, with ``run()``,
``env`` or ``environ()``, and daemons whose job has finished in an instance that lives on. Both may be orphans, so the
process tree does not tell whose they are. Instead, their environment names the test or fixture that started them.
"""

from __future__ import annotations

from pytest_flux.launcher.descendants import signal_each
from pytest_flux.system import process_table
from pytest_flux.system.unpatched import os, signal, time

VARIABLE = "PYTEST_FLUX_STARTED_BY"

# Seconds from SIGTERM to SIGKILL, and from SIGKILL until we give up on a process that hangs in the kernel.
_GRACE, _KILL_LIMIT = 2.0, 5.0
_INTERVAL = 0.005
# These libraries start helpers on first use and keep them for the life of the interpreter. They warn or fail in a
# later test if one has died.
_OF_INTERPRETER = (b"from multiprocessing.", b"loky.backend.")


class Mark:
    """The ``value`` of the variable for one test or fixture."""

    def __init__(self) -> None:
        self.value = f"{os.getpid()}-{os.urandom(6).hex()}"
        # A login node has thousands of processes, and reading all their environments would slow down every test.
        self._earlier = set(process_table.process_ids())

    def end_processes(self) -> None:
        """End the processes that have this mark, and any that they still fork, and wait for their exit."""
        running = self._find()
        signal_each(running, signal.SIGTERM)
        signal_each(running, signal.SIGCONT)
        start = time.monotonic()
        while running and (waited := time.monotonic() - start) < _GRACE + _KILL_LIMIT:
            if waited > _GRACE:
                signal_each(running, signal.SIGKILL)
            time.sleep(_INTERVAL)
            # An exiting process loses its environment before it releases its files and locks.
            running = list({*(pid for pid in running if not process_table.has_exited(pid)), *self._find()})

    def _find(self) -> list[int]:
        entry = f"{VARIABLE}={self.value}\0".encode()
        new = set(process_table.process_ids()) - self._earlier
        return [pid for pid in new if entry in process_table.environment_of(pid) and not _serves_interpreter(pid)]


def _serves_interpreter(pid: int) -> bool:
    if process_table.parent_of(pid) != os.getpid():
        return False
    command = process_table.command_of(pid)
    return any(name in command for name in _OF_INTERPRETER)
