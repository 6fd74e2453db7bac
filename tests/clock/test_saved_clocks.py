"""Clocks that the tested code has saved before a follow() block."""

from __future__ import annotations

import sched
import time
from dataclasses import dataclass, field

import pytest

from pytest_flux.clock.patching.saved_clocks import find_holders, replace_saved
from pytest_flux.system import unpatched

pytestmark = pytest.mark.usefixtures("whole_heap")


def savers(clock):
    """Functions that return a reference to ``clock`` which was saved in a different way."""

    @dataclass(frozen=True)
    class Tool:
        own: object
        shared = clock
        static = staticmethod(clock)

    tool = Tool(clock)
    return [
        lambda saved=clock: saved,
        lambda *, saved=clock: saved,
        lambda: tool.own,
        lambda: Tool.shared,
        lambda: Tool.static,
    ]


@pytest.mark.flux(broker="embedded", clock="manual")
@pytest.mark.tools
def test_saved_clocks_follow_and_a_local_variable_does_not(flux_instance):
    pytest.importorskip("time_machine")
    real = unpatched.time.perf_counter

    @dataclass
    class Lease:
        start: float = field(default_factory=real)

    attrs = pytest.importorskip("attrs")
    entry = attrs.make_class("Entry", {"start": attrs.field(factory=real)})
    saved = savers(real)

    def read_all():
        return [*(get()() for get in saved), Lease().start, entry().start]

    with flux_instance.clock.follow():
        before, really = read_all(), real()
        time.sleep(3600)
        assert read_all() == pytest.approx([each + 3600 for each in before], abs=1)
        assert real() - really < 600
        assert unpatched.time.perf_counter is real
        # Its clock is virtual and its sleep is real.
        scheduler = sched.scheduler()
        scheduler.enter(0.05, 1, before.clear)
        scheduler.run()
        assert before == []
    assert read_all() == pytest.approx([time.perf_counter()] * 7, abs=600)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 100])
def test_the_originals_are_restored(count):
    clock, other = time.thread_time, object()
    saved = [get for _ in range(count) for get in savers(clock)]
    holders = find_holders([clock])
    replace_saved(holders, {id(clock): other})
    during = {get() for get in saved}
    replace_saved(holders, {id(other): clock})
    assert (during, {get() for get in saved}) == ({other}, {clock})


@pytest.mark.slow
@pytest.mark.flux(broker="embedded", clock="manual")
@pytest.mark.parametrize("name", ["monotonic", "perf_counter"])
def test_a_clock_does_not_jump_to_the_lead_of_the_other(flux_instance, name):
    pytest.importorskip("time_machine")
    with flux_instance.clock.follow():
        time.sleep(36_000 + len(name) * 1000)
        getattr(time, name)()
    before = time.monotonic(), time.perf_counter()
    with flux_instance.clock.follow():
        during = time.monotonic(), time.perf_counter()
    for first, second, third in zip(before, during, (time.monotonic(), time.perf_counter()), strict=True):
        assert first <= second <= third < first + 600
