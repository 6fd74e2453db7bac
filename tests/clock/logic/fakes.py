"""Stand-ins for real time, for an instance, and for waiting threads."""

from __future__ import annotations

import math
from types import SimpleNamespace

from pytest_flux.clock.following.wait import Wait

S = 1_000_000
"""A second, in microseconds."""

NO_PID = 1 << 30
"""No process can have this id or a higher one."""


def kind_of(holds):
    """The kind of the first hold; empty if there is none."""
    return holds[0].kind if holds else ""


class RealTime:
    """Replaces the module `time`. Tests add to ``now`` and ``cpu``."""

    def __init__(self):
        self.now, self.cpu = 1024.0, 8.0

    def monotonic(self):
        return self.now

    time = monotonic

    def monotonic_ns(self):
        return int(self.now * 1e9)

    time_ns = monotonic_ns

    def process_time(self):
        return self.cpu

    def sleep(self, seconds):
        self.now += seconds


class Instance:
    """Answers ``clock.look``. Times are in seconds; the clock stops at ``barrier``, as it does for a fault."""

    uri = "local:///run/ours/local-0"

    def __init__(self):
        self.now, self.barrier = 0.0, math.inf
        self.timers, self.looks = [], []
        self.holds, self.is_busy, self.is_delaying = [], False, False
        self.on_look = lambda: None

    def look(self, payload):
        self.looks.append(payload)
        self.is_delaying = self.is_delaying and payload.get("keep_delays", False)
        self.on_look()
        self.now = max(self.now, min(payload.get("to", 0), self.barrier))
        due = min((timer for timer in self.timers if timer > self.now), default=None)
        processes = {"busy": self.is_busy, "holds": self.holds, "inferred": [], "delaying": self.is_delaying}
        return {"now": self.now, "next": due, **processes}

    def rpc(self, _topic, payload, nodeid):
        return SimpleNamespace(get=lambda: self.look(payload))


def begin(follower, seconds=None, thread=None, *, is_idle_poll=False, **attributes):
    """Record a wait without blocking. It is that of a new thread, unless one is given."""
    if thread is None:
        thread = follower.add()
        thread.ident = thread.native_id = len(follower.threads)
    wait = Wait(follower.after(seconds))
    vars(wait).update(attributes)
    follower._begin_wait(thread, wait, is_idle_poll=is_idle_poll)
    return wait
