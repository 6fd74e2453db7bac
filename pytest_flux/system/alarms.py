"""Call functions after some real time, whatever a virtual clock does to the timers of threads and event loops.

One thread serves all alarms, because a test may wait for thousands of jobs at a time. It exits when none is left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from pytest_flux.system.unpatched import _thread, os, time

_INTERVAL = 0.05


class _Alarms:
    def __init__(self) -> None:
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = _thread.RLock()
        self._pending: dict[object, tuple[float, Callable[[], object]]] = {}
        self._has_thread = False

    @contextmanager
    def alarm(self, seconds: float, ring: Callable[[], object]) -> Iterator[None]:
        """Call ``ring`` in another thread if the block lasts for ``seconds``."""
        key = object()
        with self._lock:
            self._pending[key] = (time.monotonic() + seconds, ring)
            # At the limit of threads, a wait without a timeout is better than an error.
            with suppress(RuntimeError):
                if not self._has_thread:
                    _thread.start_new_thread(self._serve, ())
                    self._has_thread = True
        try:
            yield
        finally:
            with self._lock:
                self._pending.pop(key, None)

    def _serve(self) -> None:
        while True:
            time.sleep(_INTERVAL)
            with self._lock:
                now = time.monotonic()
                for key, (deadline, ring) in list(self._pending.items()):
                    if deadline <= now:
                        self._pending.pop(key, None)
                        # The event loop of a forgotten task may have been closed.
                        with suppress(RuntimeError):
                            ring()
                if not self._pending:
                    self._has_thread = False
                    return


alarm = _Alarms().alarm
