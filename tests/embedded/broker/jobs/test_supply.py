"""The scheduler's pool follows the inventory."""

from __future__ import annotations

from unittest import mock

import pytest

from pytest_flux.embedded.broker.jobs.supply import Supply
from pytest_flux.protocol.resource_set import Node, ResourceSet


@pytest.fixture
def broker():
    """An inventory of three ranks, of which 1 is down, with a scheduler and a log."""
    resources = ResourceSet({rank: Node(f"n{rank}", 1, 0) for rank in range(3)})
    broker = mock.Mock(resources=resources, on_change=[], lost=set(), **{"down.return_value": {1}})
    broker.usable.side_effect = lambda: broker.resources.select(set(broker.resources) - broker.lost)
    broker.supply = Supply(broker, broker, broker)
    return broker


def after_change(broker):
    """The number of pools so far, and the ranks and the ranks that are down in the last one."""
    for callback in broker.on_change:
        callback()
    [pool] = broker.go_online.call_args.args
    return broker.go_online.call_count, set(pool.resources), set(pool.down_ranks)


def test_ranks_go_down_and_come_up(broker):
    broker.down.return_value, broker.is_muted = {2}, True
    assert (after_change(broker), broker.plan.called) == ((1, {0, 1, 2}, {1}), False)
    broker.is_muted = False
    assert (after_change(broker), broker.plan.called, broker.write.called) == ((1, {0, 1, 2}, {2}), True, False)


def test_a_pool_shrinks_but_is_replaced_to_grow(broker):
    broker.lost = {2}
    assert after_change(broker) == (1, {0, 1}, {1})
    broker.lost = set()
    assert after_change(broker) == (2, {0, 1, 2}, {1})
    broker.resources = broker.resources.select([0, 1])
    assert after_change(broker) == (3, {0, 1}, {1})


def test_a_new_expiration_is_passed_on_and_logged(broker):
    broker.resources.expiration = 100.0
    after_change(broker)
    assert broker.go_online.call_args.args[0].resources.expiration == 100
    assert broker.write.call_args.args[1] == "resource expiration updated to 100.00"


def test_the_end_disconnects_the_scheduler(broker):
    broker.supply.end()
    assert (broker.on_change, broker.go_offline.called) == ([], True)
