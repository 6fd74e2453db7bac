"""Record the programs that a condition starts, because it may turn their failure into a false result or any error.

An audit hook sees them, whether they come from ``FluxInstance.run()`` or from the tested code. Unlike a patch of
``Popen``, it cannot conflict with other patches.
"""

from __future__ import annotations

import functools
import sys
from _thread import _local
from collections.abc import Iterator
from contextlib import contextmanager


class _Thread(_local):
    processes: list[object] | None = None


_this_thread = _Thread()


class StartedPrograms:
    """The programs that the current thread has started during :meth:`recording`."""

    def __init__(self) -> None:
        self._processes: list[object] = []

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Record the programs of this block."""
        _install_hook()
        earlier, _this_thread.processes = _this_thread.processes, self._processes
        try:
            yield
        finally:
            _this_thread.processes = earlier

    def may_have_failed(self) -> bool:
        """Whether a program has failed, or its exit status is unknown."""
        return any(getattr(process, "returncode", None) != 0 for process in self._processes)


@functools.cache
def _install_hook() -> None:
    """Python cannot remove an audit hook, so only the runs that check a condition get this one."""

    def audit(event: str, _arguments: object) -> None:
        if event in ("subprocess.Popen", "os.system") and (processes := _this_thread.processes) is not None:
            # The event does not include the Popen object, but comes from one of its methods.
            processes.append(sys._getframe(1).f_locals.get("self") if event == "subprocess.Popen" else None)

    sys.addaudithook(audit)
