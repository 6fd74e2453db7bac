"""Which waits are lengthened, and by how much."""

from __future__ import annotations

import math

import pytest

from pytest_flux.clock.following.stretch import Stretcher
from pytest_flux.clock.following.wait import FollowedThread, Wait
from tests.clock.logic.fakes import S

START = 1000 * S


class Poller:
    def __init__(self, *, stretches_all=True, is_shared=False):
        self.stretcher, self.thread = Stretcher(START, stretches_all=stretches_all), FollowedThread()
        self.stretcher.is_shared, self.now = is_shared, START

    def begin(self, length, *, descriptors=(), is_idle_poll=False, thread=None):
        wait = Wait(self.now + length)
        wait.descriptors = descriptors
        self.stretcher.note_wait(thread or self.thread, wait, self.now, is_idle_poll=is_idle_poll)
        return wait

    def poll(self, length, **options):
        """Wait to the end, and return how long that took."""
        before, self.now = self.now, self.stretcher.deadline_of(self.begin(length, **options))
        return self.now - before


@pytest.mark.parametrize(
    ("length", "quiet", "expected"),
    [(1000, 100_000, 1000), (1000, 100_010, 10_001), (1000, 9999 * S, 60 * S), (S, 9999 * S, S)],
)
def test_short_waits_grow_with_the_time_since_the_last_event(length, quiet, expected):
    poller = Poller()
    poller.now += quiet
    assert poller.poll(length) == expected


def test_without_the_option_only_repeated_idle_polls_grow():
    poller = Poller(stretches_all=False)
    poller.now += 9999 * S
    assert [poller.poll(10, is_idle_poll=True) for _ in range(5)] == [10, 10, 20, 40, 80]
    assert [poller.poll(10), poller.poll(10, is_idle_poll=True)] == [10, 10]
    poller.now += 9999 * S
    assert poller.poll(10, is_idle_poll=True) == 3600 * S


def test_polls_for_input_grow_faster_across_processes():
    poller = Poller(is_shared=True)
    lengths = [poller.poll(S // 2, descriptors=[0]) / S for _ in range(9)]
    assert lengths == [0.5] * 5 + [2, 8, 32, 60]
    assert poller.poll(S // 2 + 99, descriptors=[0]) == 60 * S
    poller.stretcher.note_event(poller.now)
    assert poller.poll(S // 2 + 199, descriptors=[0]) == S // 2 + 199


@pytest.mark.parametrize(("length", "is_shared", "descriptors"), [(S, True, [0]), (9, False, [0]), (9, True, ())])
def test_other_waits_do_not_grow_that_fast(length, is_shared, descriptors):
    poller = Poller(is_shared=is_shared)
    assert {poller.poll(length, descriptors=descriptors) for _ in range(9)} == {length}


@pytest.mark.parametrize(
    ("length", "asked", "is_event"), [(5 * S, 0, False), (6 * S, 1, True), (math.inf, 0, True), (math.inf, 1, False)]
)
def test_a_new_kind_of_wait_in_another_thread_is_an_event(length, asked, is_event):
    poller, other = Poller(), FollowedThread()
    poller.begin(5 * S, thread=other)
    poller.now += 100 * S
    wait, other.asked = poller.begin(10), asked
    poller.begin(length, thread=other)
    assert poller.stretcher.deadline_of(wait) - poller.now == (10 if is_event else 10 * S)
