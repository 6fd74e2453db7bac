"""Samples that depend only on a seed, for the checks that must not take long.

With ``SAMPLE_SEED`` set, the longest tables have only some of their rows. As a pytest plugin, this module adds
``--sample-seed``, which selects some of the tests of each file.
"""

import math
import os
import random
from collections import defaultdict

import pytest

VARIABLE = "SAMPLE_SEED"


def sample(rows, one_in):
    """All rows, or a share of them that depends only on the seed."""
    seed = os.environ.get(VARIABLE)
    return random.Random(seed).sample(rows, max(1, len(rows) // one_in)) if seed else rows


def pytest_addoption(parser):
    group = parser.getgroup("sampling", "running a sample of the tests")
    group.addoption(
        "--sample-seed", metavar="SEED", help="run a sample of each file; an empty seed selects all tests"
    )
    group.addoption("--sample-one-in", metavar="N", type=int, default=10, help="the size of the sample (default: 10)")
    group.addoption(
        "--sample-all-of", metavar="PATH", action="append", default=[], help="run this file or directory in full"
    )


# Run after -m has deselected its tests, so that every file keeps one that runs.
@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    seed = config.option.sample_seed
    if not seed:
        return
    in_full = {config.rootpath / path for path in config.option.sample_all_of}
    files = defaultdict(list)
    for item in items:
        files[item.path].append(item)
    left_out = set()
    for path, tests in files.items():
        if in_full.isdisjoint([path, *path.parents]):
            tests.sort(key=lambda test: _priority(test, seed))
            left_out.update(tests[math.ceil(len(tests) / config.option.sample_one_in) :])
    config.hook.pytest_deselected(items=list(left_out))
    items[:] = [item for item in items if item not in left_out]


def _priority(test, seed):
    """Each test draws its own number, so that a new test hardly changes the sample."""
    is_usually_skipped = test.get_closest_marker("tools") is not None
    return is_usually_skipped, random.Random(f"{seed} {test.nodeid}").random()
