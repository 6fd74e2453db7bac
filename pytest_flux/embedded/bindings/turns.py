"""Let threads that share a handle take turns at their blocking calls.

flux-core's handles are not thread-safe, but a program often gets away with using one in a ``FluxExecutor`` callback
and in its main thread. Here, one thread could read the response that the other is polling for, which would then wait
forever. So only one thread waits on a connection at a time, and one that cannot get its turn raises an error.
"""

from __future__ import annotations

from _thread import RLock

TURN_TIMEOUT = 5.0
"""Seconds for which a thread waits for one blocking call of another thread."""


def shared_handle_error() -> RuntimeError:
    """The error for a call that cannot finish because of another thread."""
    return RuntimeError(
        f"two threads are using one Flux handle, and the other one has been waiting on it for {TURN_TIMEOUT:g} s; "
        "handles are not thread-safe, so create a flux.Flux() in each thread"
    )


class Turns:
    """A reentrant lock whose waiters give up when it is not released."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._taken = 0

    def take(self, timeout: float = -1.0) -> bool:
        """Wait for this thread's turn, and return False after ``timeout`` seconds. Raises RuntimeError."""
        if 0 <= timeout <= TURN_TIMEOUT:
            if not self._lock.acquire(timeout=timeout):
                return False
        else:
            taken = self._taken
            while not self._lock.acquire(timeout=TURN_TIMEOUT):
                if taken == self._taken:
                    raise shared_handle_error()
                taken = self._taken
        self._taken += 1
        return True

    def end(self) -> None:
        """End this thread's turn."""
        self._lock.release()
