"""Switch this process to the time of an instance, and back (see ``follower.py``).

time-machine moves the wall clocks of `time` and `datetime`, wherever they were imported. It leaves monotonic clocks
and waits alone, so the ``*_patches`` modules replace those. A replacement calls the original function unless the
current thread is followed. A wait that we do not replace takes real time (``pace.py``).
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from pytest_flux.simtime.current import current, followers, here
from pytest_flux.simtime.follower import Follower
from pytest_flux.simtime.io_patches import io_places, note_program
from pytest_flux.simtime.thread_patches import thread_places
from pytest_flux.simtime.threads import MICROSECONDS
from pytest_flux.simtime.time_patches import clock_patches
from pytest_flux.simtime.zmq_patches import zmq_places
from pytest_flux.system import waiting

if TYPE_CHECKING:
    from pytest_flux.client import Flux

_late: set[str] = set()
"""The URIs of the instances whose answers a fault delays."""


def interrupt(error: BaseException) -> None:
    """Raise an error in the test, if it follows the time of an instance."""
    for follower in followers[-1:]:
        follower.fail(error)


def expect_late_answers(uri: str, *, is_late: bool) -> None:
    """Record whether a fault delays the answers of the instance at ``uri``, whose time this process may use."""
    (_late.add if is_late else _late.discard)(uri)
    for follower in followers:
        follower.is_answered_late = follower.uri in _late


@contextmanager
def outlive() -> Iterator[None]:
    """Stop time during a with statement that ends the instance. Afterwards, time moves without the instance."""
    with ExitStack() as stack:
        for follower in followers:
            stack.enter_context(follower.outlive())
        yield


def is_followed(uri: str) -> bool:
    """Whether any thread of this process uses the time of the instance at ``uri``."""
    return any(follower.uri == uri for follower in followers)


def follows(uri: str) -> bool:
    """Whether this thread uses the time of the instance at ``uri``."""
    thread = current()
    return thread is not None and thread.follower.uri == uri


def find_time_machine() -> Any:  # noqa: ANN401 - a module
    """Import time-machine. Raises ImportError, which says how to install it."""
    try:
        import time_machine
    except ImportError:
        raise ImportError("clock.follow() needs time-machine: pip install 'pytest-flux[faults]'") from None
    return time_machine


@contextmanager
def leave() -> Iterator[None]:
    """Within a with statement, let this thread see and use real time, even if it follows the time of an instance."""
    if current() is None:
        yield
        return
    time_machine = find_time_machine()
    with waiting.real_time, time_machine.travel(time_machine.escape_hatch.time.time()):
        yield


@contextmanager
def follow(flux: Flux, now: int, *, stretch: bool) -> Iterator[Follower]:
    """Let this thread, and the threads that it starts, use the time of an instance.

    ``now`` is the current time of the instance, in microseconds since the epoch. ``flux`` is a connection that nobody
    else uses.
    """
    if followers:
        raise RuntimeError("clock.follow(): this process already follows the clock of another instance or thread")
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        raise RuntimeError("clock.follow() does not work after gevent has patched threading; use clock.advance()")
    with find_time_machine().travel(now // MICROSECONDS, tick=False) as traveller, ExitStack() as stack:

        def shift(passed: int) -> None:
            traveller.shift(timedelta(microseconds=passed))

        shift(now % MICROSECONDS)
        follower = Follower(flux, now, shift, stretch=stretch)
        follower.is_answered_late = flux.uri in _late
        clock_patches.enter()
        stack.callback(clock_patches.leave)
        stack.callback(follower.remove, follower.leader)
        follower.start()
        stack.callback(follower.stop)
        clock_patches.replace()
        stack.enter_context(_replaced())
        followers.append(follower)
        stack.callback(followers.clear)
        here.thread = follower.leader
        stack.callback(setattr, here, "thread", None)
        yield follower


@contextmanager
def _replaced() -> Iterator[None]:
    places = (*thread_places(), *io_places(), *zmq_places())
    before = [(owner, name, vars(owner).get(name), value) for owner, name, value in places]
    try:
        for owner, name, _, value in before:
            setattr(owner, name, value)
        yield
    finally:
        for owner, name, value, _ in before:
            if value is None:
                # The owner had only inherited the original attribute, so remove the replacement.
                delattr(owner, name)
            else:
                setattr(owner, name, value)


def _before_fork() -> None:
    try:
        note_program()
    finally:
        # In the child, `threading` creates new locks before _begin_child() is called. They must be real locks, not
        # our replacements. Python forks even if this function raises an error, and then calls _after_fork().
        waiting.real_time.__enter__()


def _after_fork() -> None:
    waiting.real_time.__exit__()


def _begin_child() -> None:
    """Let a forked process use real time, because the thread that moves time exists only in the parent."""
    _after_fork()
    if followers:
        followers.clear()
        here.thread = None
        time_machine = find_time_machine()
        time_machine.travel(time_machine.escape_hatch.time.time()).start()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_begin_child)
