"""The functions with which clients wait for a broker.

A process can follow the time of an instance (``clock/following/follower.py``). Such a process replaces the
functions of this module, so that time can move while its threads wait for a broker.
"""

from __future__ import annotations

from _thread import _local
from collections.abc import Callable, Collection

from pytest_flux.system.unpatched import os, select, time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Protocol

    class _Time(Protocol):
        def time(self) -> float: ...

        def monotonic(self) -> float: ...

        def sleep(self, seconds: float, /) -> None: ...


class _RealTime(_local):
    """Within ``with real_time:``, a thread waits in real time, and does not move the time of an instance."""

    depth = 0

    def __enter__(self) -> None:
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        self.depth -= 1


real_time = _RealTime()


def _poll(
    poll: select.poll,
    timeout: float | None,
    descriptors: Collection[int],
    *,
    is_real: bool = False,
) -> list[tuple[int, int]]:
    return poll.poll(timeout)


def _sleep(seconds: float) -> None:
    time.sleep(seconds)


def _ignore(topic: str) -> None:
    del topic


sleep: Callable[[float], None] = _sleep
"""Clients sleep with this between attempts to connect."""

before_request: Callable[[str], None] = _ignore
"""Clients call this with the topic before they send a request. It is empty if the request has no topic."""

GREETING = "(greeting)"
"""The topic that clients pass before they wait for the broker to accept a new connection."""

wait_for_input: Callable[..., list[tuple[int, int]]] = _poll
"""``wait_for_input(poll, timeout, descriptors, is_real=False)``: as ``poll.poll(timeout)``, in milliseconds.

``descriptors`` are those of ``poll``. With ``is_real``, the timeout is in real time, whatever the process follows.
"""


rundirs: set[str] = set()
"""The rundirs of this process's instances. Waiting for one instance must not advance the clock of another."""

clocks: _Time = time

instance_state: Callable[[str], object] = _ignore
"""For the URI of an instance, a value that stays the same while nothing happens there; None if that is unknown."""


def followed_time() -> _Time:
    """Return a ``time`` module with the instance's time if this process follows it, and real time otherwise."""
    return clocks


def add_rundir(rundir: str) -> None:
    """Add to ``rundirs``, and forget the instances that are gone: with a second entry, each wait costs more."""
    if rundir not in rundirs:
        rundirs.difference_update([each for each in list(rundirs) if not os.path.isdir(each)])
        rundirs.add(rundir)
