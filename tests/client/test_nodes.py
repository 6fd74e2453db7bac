"""Finding the ranks that a user names, without a broker."""

import errno
import json
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.client import nodes
from pytest_flux.protocol.resource_set import Node, ResourceSet

RESOURCES = ResourceSet({rank: Node(f"n{rank}", 1, 0) for rank in range(3)}, properties={"gpu": frozenset({2})})


@pytest.mark.parametrize("given", [[1, "n2"], [], [""], [True]])
def test_ranks_and_hosts_cannot_be_mixed(given):
    with pytest.raises(TypeError, match="expected a rank, a host name"):
        nodes.as_targets(given)


@pytest.mark.parametrize(
    ("find", "text", "words"),
    [
        (nodes.ranks_of_targets, "[]", "contains no ranks"),
        (nodes.ranks_of_hosts, "", "has no host ''"),
        (nodes.ranks_of_hosts, "n[2-3]", "has no host 'n3'"),
    ],
)
def test_selections_without_nodes(find, text, words):
    with pytest.raises(ValueError, match=words):
        find(RESOURCES, text)


def test_the_nodes_of_a_queue():
    flux = mock.Mock()
    status = {"R": RESOURCES.encode(), "online": "0-2", "offline": "", "exclude": "0", "drain": {}}
    queues = {"all": {}, "cpu": {"requires": ["^gpu"]}, "none": {"requires": ["other"]}}
    flux.rpc.return_value.get.return_value = {**status, "queues": queues}
    assert [nodes.ranks_of_queue(flux, name) for name in ("all", "cpu")] == [[1, 2], [1]]
    with pytest.raises(ValueError, match="the queue 'none' has no nodes"):
        nodes.ranks_of_queue(flux, "none")


def test_the_nodes_of_a_job():
    flux = mock.Mock(**{"jobs.lookup.return_value": {"R": json.dumps(RESOURCES.encode())}})
    assert [nodes.rank_of_job(flux, 1, index) for index in (None, -3, 2)] == [2, 0, 2]
    for index in -4, 3:
        with pytest.raises(ValueError, match="out of range"):
            nodes.rank_of_job(flux, 1, index)
    flux.jobs.lookup.side_effect = FluxError(errno.EPERM)
    with pytest.raises(FluxError):
        nodes.rank_of_job(flux, 1, None)
