"""The matcher's shortcuts choose what scoring every candidate would."""

import random

import pytest

from pytest_flux.embedded.broker.fluxion.matcher import Matcher
from pytest_flux.embedded.broker.fluxion.node_index import NodeIndex
from pytest_flux.embedded.broker.fluxion.options import match_policy
from pytest_flux.embedded.broker.fluxion.ranking import best
from pytest_flux.embedded.broker.jobs.resource_pool import Need
from pytest_flux.protocol.resource_set import Node, ids_of, resources_from_config

SITE = resources_from_config(
    [
        {"hosts": "cpu[1-300]", "cores": "0-3", "properties": ["cpu"]},
        {"hosts": "gpu[1-4],login", "cores": "0-5", "gpus": "0-1", "properties": ["gpu"]},
    ]
)


def score_everything(index, policy, need, free):
    """Fluxion's own way: list all nodes or slots in the order of R, sort them by score, and take the first."""
    sign, found = -1 if policy.prefers_high else 1, []
    for rank in index.serials:
        cores, gpus = (ids_of(mask)[::sign] for mask in free.get(rank, (0, 0)))
        slots, ncores, ngpus = [], need.cores_per_slot, need.gpus_per_slot
        while len(cores) >= ncores and len(gpus) >= ngpus:
            slots.append((rank, cores[:ncores], gpus[:ngpus]))
            del cores[:ncores], gpus[:ngpus]
        if policy.is_exclusive and free.get(rank) != index.nodes[rank][1:]:
            continue
        if not need.nnodes:
            of_node = (ncores + ngpus) * index.score(rank) * policy.is_node_centric
            found += [(sum(slot[1] + slot[2]) + of_node, [slot]) for slot in slots]
        elif len(slots) >= need.nslots // need.nnodes:
            found.append((index.ids[rank], slots[: need.nslots // need.nnodes]))
    if len(found) < (need.nnodes or need.nslots):
        return None
    chosen = {}
    for place in best([sign * score for score, _ in found], need.nnodes or need.nslots):
        for rank, cores, gpus in found[place][1]:
            node = chosen.get(rank, Node(index.nodes[rank].hostname, 0, 0))
            node = Node(node[0], node.cores + sum(1 << i for i in cores), node.gpus + sum(1 << i for i in gpus))
            chosen[rank] = index.nodes[rank] if policy.is_exclusive else node
    return chosen


@pytest.mark.parametrize("name", ["low", "high", "lonode", "hinode", "lonodex", "hinodex"])
def test_same_choice_as_scoring_everything(name):
    rng, policy = random.Random(name), match_policy({"policy": name})
    # The same numbers in host names, and serials that wrap around, make the scores of nodes tie and overlap.
    entries = [{"hosts": "a[1-2],b[1-2],c[2-20]", "cores": "0-3", "gpus": "0-1"}, {"hosts": "a2", "cores": "9989"}]
    for resources in (resources_from_config(entries[:1]), resources_from_config(entries)):
        index = NodeIndex(resources, policy)
        for _ in range(60):
            free = {
                rank: node[1:] if rng.random() < 0.6 else (node.cores & rng.getrandbits(4), rng.getrandbits(2))
                for rank, node in resources.nodes.items()
                if rng.random() < 0.9
            }
            nnodes = rng.choice([0, 0, 0, 1, 2, 3, 12])
            need = Need(
                nnodes, nnodes * rng.randint(1, 2) or rng.randint(1, 30), rng.randint(1, 2), rng.randint(0, 1)
            )
            matcher, expected = Matcher(index, policy), score_everything(index, policy, need, free)
            assert matcher.match(need, index.mask(free), free.get) == expected, need
            assert matcher.fits(need, index.mask(free), free.get) == (expected is not None)


def test_first_visits_unused_nodes_and_then_those_that_had_most_free():
    policy = match_policy({})
    index = NodeIndex(SITE.select(range(5)), policy)
    matcher, order = Matcher(index, policy), []
    matcher.note({4: 3, 3: 2, 2: 3})
    matcher.note({4: 1})
    while left := index.everything & ~index.mask(order):
        order += matcher.match(Need(1, 1, 1), left, lambda rank: (1, 0))
    assert order == [1, 0, 2, 3, 4]


def test_ranks_of_a_long_mask_come_in_order_of_preference():
    index = NodeIndex(SITE, match_policy({"policy": "lonode"}))
    assert list(index.ranks(index.mask([*range(5, 300), 999]))) == list(range(5, 300))
    assert next(index.ranks(index.everything)) == 304


def test_serials_and_scores():
    index = NodeIndex(SITE, match_policy({}))
    assert [index.serials[rank] for rank in (0, 1, 300, 301)] == [1, 6, 1501, 1510]
    assert [index.score(rank) for rank in (0, 301, 304)] == [10_000, 21_509, -8_464]


@pytest.mark.parametrize(
    ("constraint", "ranks"),
    [
        ({}, "0-304"),
        ({"properties": ["gpu"]}, "300-304"),
        ({"properties": ["^gpu", "^other"]}, "0-299"),
        ({"properties": ["cpu", "gpu"]}, ""),
        ({"hostlist": ["gpu[2-9]", "cpu1"]}, "0,301-303"),
        ({"hostlist": ["cpu[299-999999]", "other[1-999999]"]}, "298-299"),
        ({"ranks": ["1-2", "304-305"]}, "1-2,304"),
        ({"ranks": ["303-2000000000"]}, "303-304"),
        ({"and": [{"ranks": ["0-2"]}, {"ranks": ["2-3"]}]}, "2"),
        ({"or": [{"ranks": ["0-2"]}, {"ranks": ["2-3"]}]}, "0-3"),
        ({"not": [{"ranks": ["0-2"]}, {"ranks": ["2-3"]}]}, "0-1,3-304"),
    ],
)
def test_constraint(constraint, ranks):
    index = NodeIndex(SITE, match_policy({}))
    assert SITE.select(index.ranks(index.matching(constraint))).ranks == ranks


STD_SORT = {
    (16, 3): [0, 7, 8, 9, 1, 2, 3, 10, 11],
    (17, 1): [8, 16, 15, 14, 13, 12, 11, 10, 9],
    (17, 3): [8, 16, 9, 0, 7, 3, 2, 10, 11],
    (40, 2): [29, 17, 18, 0, 21, 23, 24, 26, 27],
    (40, 5): [0, 3, 33, 30, 29, 18, 14, 15, 1],
    (90, 7): [80, 21, 20, 38, 17, 59, 72, 41, 63],
}
"""The first places after GCC's std::sort, for the scores in the test below."""


@pytest.mark.parametrize(("size", "modulus"), STD_SORT)
def test_ties_are_broken_as_by_gccs_sort(size, modulus):
    scores = [(place * place + place // 3) % modulus for place in range(size)]
    for count in (1, 5, 9):
        assert sorted(best(scores, count)) == sorted(STD_SORT[size, modulus][:count])
