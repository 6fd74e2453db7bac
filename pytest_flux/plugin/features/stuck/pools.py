"""Find the process pools of the standard library, and their unfinished tasks, through the threads that manage them.

Python has no public way to do this. If its attributes change, we find no pool, and so end none.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, NamedTuple


class ProcessPool(NamedTuple):
    """A ``ProcessPoolExecutor`` or ``multiprocessing.Pool``. Its shutdown joins the thread ``manager``."""

    manager: threading.Thread
    workers: list[int]
    tasks: list[Any]
    """Its unfinished futures or results, the oldest first."""

    def running(self) -> tuple[object, ...]:
        """The tasks that its workers have taken, which are the oldest ones."""
        return tuple(self.tasks[: len(self.workers)])

    def runs_only(self, tasks: set[object]) -> bool:
        """Whether it is busy with nothing but some of ``tasks``."""
        return bool(self.running()) and tasks.issuperset(self.running())


def find() -> Iterator[ProcessPool]:
    """Yield the pools of this process."""
    thread: Any
    for thread in threading.enumerate():
        # A pool may shut down at any moment, and the workers of a ThreadPool have no pid.
        with suppress(AttributeError, LookupError, TypeError, ValueError):
            if type(thread).__module__ == "concurrent.futures.process":
                futures = [item.future for item in list(thread.pending_work_items.values())]
                yield ProcessPool(thread, list(thread.processes), [each for each in futures if not each.done()])
            elif thread._target.__qualname__ == "Pool._handle_workers":
                results, workers = thread._args[0], thread._args[5]
                yield ProcessPool(thread, [each.pid for each in workers], list(results.values()))
