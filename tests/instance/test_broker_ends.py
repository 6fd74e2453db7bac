"""Which exit codes a test's kills and restarts excuse."""

import pytest

from pytest_flux.instance.broker_ends import BrokerEnds


def node(rank, *children):
    return {"rank": rank, "children": list(children)}


@pytest.fixture
def ends():
    """Rank 0 has the children 1 and 2, and rank 1 the chain 3, 4."""
    ends = BrokerEnds()
    ends.set_topology(node(0, node(1, node(3, node(4))), node(2)))
    return ends


def test_a_kill_excuses_only_descendants_that_lose_their_parent(ends):
    ends.note_kill(1, is_certain=True)
    assert ends.unexpected({0: 1, 1: 137, 2: 1, 3: 1, 4: 1}) == {0: 1, 2: 1}
    assert ends.unexpected({3: 139}) == {3: 139}


def test_without_a_topology_any_higher_rank_may_be_a_descendant():
    ends = BrokerEnds()
    ends.note_kill(1, is_certain=True)
    assert ends.unexpected({0: 1, 1: 137, 2: 1}) == {0: 1}


def test_a_restarted_broker_inherits_nothing_but_its_orphans_stay_excused(ends):
    ends.suspended.add(1)
    ends.note_kill(1, is_certain=False)
    ends.note_restart(1, 5)
    assert (ends.unexpected({1: 137, 2: 1, 3: 1, 4: 1}), ends.suspended) == ({1: 137, 2: 1}, set())
    ends.note_restart(3, 5)
    assert ends.unexpected({3: 1, 4: 1}) == {3: 1}
    assert ends.is_disturbed


@pytest.mark.parametrize(("dead_before", "expected"), [([], {}), ([2], {2: 143})])
def test_the_stop_excuses_a_restarted_broker_that_was_still_running(ends, dead_before, expected):
    ends.note_kill(2, is_certain=True)
    ends.note_restart(2, 5)
    ends.note_stop(dead_before)
    assert ends.unexpected({2: 143}) == expected


def test_a_full_disk_excuses_rank_0(ends):
    assert (ends.is_disturbed, ends.unexpected({0: 1})) == (False, {0: 1})
    ends.has_full_disk = True
    assert (ends.is_disturbed, ends.unexpected({0: 1, 2: 1})) == (True, {})
