"""Raise an error in a test that is outside our waits, for example in ``recv()``. Only a signal reaches it there."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import TYPE_CHECKING

from pytest_flux.clock.following.current import current
from pytest_flux.system.unpatched import signal

if TYPE_CHECKING:
    from pytest_flux.clock.following.wait import FollowedThread

# Hardly any program uses this signal, and it is ignored by default, so one that arrives late does no harm.
_SIGNAL = signal.SIGURG

_users: set[object] = set()
"""The blocks that need our handler. They may overlap: a fixture's ``follow()`` outlasts the watch of its setup."""

_pending: list[BaseException] = []
"""The error of :func:`interrupt_test`, until it has been raised."""


@contextmanager
def allow_interruption() -> Iterator[None]:
    """Make interruptions work during a with statement, unless the test has a use for the signal."""
    is_free = signal.getsignal(_SIGNAL) in (signal.SIG_DFL, _raise_error)
    if not is_free or threading.current_thread() is not threading.main_thread():
        yield
        return
    _users.add(user := object())
    signal.signal(_SIGNAL, _raise_error)
    try:
        yield
    finally:
        _users.remove(user)
        if not _users and signal.getsignal(_SIGNAL) is _raise_error:
            signal.signal(_SIGNAL, signal.SIG_DFL)


def interrupt_thread(thread: FollowedThread) -> None:
    """Make a thread raise its pending error now, instead of in its next wait."""
    if thread.error is not None and signal.getsignal(_SIGNAL) is _raise_error:
        signal.pthread_kill(thread.ident, _SIGNAL)


def interrupt_test(thread: int, error: BaseException) -> None:
    """Raise an error in the main thread, wherever it is, as Ctrl-C does."""
    _pending[:] = [error]
    if signal.getsignal(_SIGNAL) is _raise_error:
        signal.pthread_kill(thread, _SIGNAL)


def is_pending() -> bool:
    """Whether the error of :func:`interrupt_test` has not reached the test."""
    return bool(_pending)


def withdraw() -> None:
    """Forget that error."""
    _pending.clear()


def _raise_error(number: int, frame: FrameType | None) -> None:
    if _pending:
        raise _pending.pop()
    # An exception in the middle of a request would leave the connection with half a message.
    while frame is not None and not str(frame.f_globals.get("__name__")).startswith("pytest_flux.client"):
        frame = frame.f_back
    if frame is None and (followed := current()) is not None and followed[1].wait is None:
        followed[1].check()
