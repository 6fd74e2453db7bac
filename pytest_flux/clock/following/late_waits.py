"""The threads that are waiting for a deadline, or are just about to, when ``follow()`` ends.

The rest of each wait passes in real time: a timer for an hour must not fire just because the block has ended. But the
test must not hang for that hour either, so a wait is cut short when its thread is joined, or when Python exits.
"""

from __future__ import annotations

import math
import threading
from contextlib import suppress
from functools import partial

from pytest_flux.clock.following.wait import MICROSECONDS, FollowedThread, Wait
from pytest_flux.clock.thresholds import LATE_WAIT_POLL
from pytest_flux.system.unpatched import _thread, time

_pending: set[Wait] = set()
"""The waits that would keep Python from exiting."""


def finish_in_real_time(threads: list[FollowedThread], now: int) -> None:
    """Take over the waits of ``threads``. ``now`` is the last virtual time."""
    objects, waits = {thread.ident: thread for thread in threading.enumerate()}, {}
    for thread in threads:
        if (wait := thread.open_wait) is not None and wait.deadline != math.inf:
            waits[wait] = time.monotonic() + (wait.deadline - now) / MICROSECONDS
            if (found := objects.get(thread.ident)) is not None:
                if not found.daemon:
                    _pending.add(wait)
                found.join = partial(_join_after_waking, found, wait)  # type: ignore[method-assign]
    if waits:
        try:
            _thread.start_new_thread(_end_when_due, (waits,))
        except RuntimeError:
            # Python is exiting.
            _end_all()


def _join_after_waking(thread: threading.Thread, wait: Wait, timeout: float | None = None) -> None:
    if timeout is None:
        wait.end()
    type(thread).join(thread, timeout)


def _end_when_due(waits: dict[Wait, float]) -> None:
    while waits:
        time.sleep(max(min(min(waits.values()) - time.monotonic(), LATE_WAIT_POLL), 0))
        for wait in [wait for wait, end in waits.items() if wait.is_over or end <= time.monotonic()]:
            wait.end()
            del waits[wait]
            _pending.discard(wait)


def _end_all() -> None:
    for wait in list(_pending):
        wait.end()


# Unlike atexit's functions, these run before Python joins the threads.
with suppress(RuntimeError):
    threading._register_atexit(_end_all)  # type: ignore[attr-defined]
