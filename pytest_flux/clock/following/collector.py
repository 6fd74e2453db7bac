"""Keep the garbage collector from running finalizers in the threads that move time.

A finalizer runs in whichever thread happens to start a collection. If it waits for another thread, and that thread
sleeps, then the thread that would end the sleep must not be the one that runs the finalizer.
"""

from __future__ import annotations

import gc


class _PausedCollector:
    """Postpones automatic collections during a with statement. Several threads may use it together.

    This changes the threshold, because tests call ``gc.disable()`` and ``gc.enable()`` themselves.
    """

    _users = 0
    _threshold = 0

    def __enter__(self) -> None:
        self._users += 1
        if threshold := gc.get_threshold()[0]:
            self._threshold = threshold
            gc.set_threshold(0)

    def __exit__(self, *_: object) -> None:
        self._users -= 1
        if not self._users:
            self.reset()

    def reset(self) -> None:
        """Restore the threshold. A forked process calls this, because it has not inherited the other threads."""
        threshold, self._threshold, self._users = self._threshold, 0, 0
        if threshold and not gc.get_threshold()[0]:
            gc.set_threshold(threshold)


paused_collector = _PausedCollector()
