"""Blocks of ``environ()`` that overlap, as those of threads do."""

from __future__ import annotations

import os
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import permutations

import pytest

import pytest_flux


@pytest.fixture(scope="module")
def instances():
    with (
        pytest_flux.start(broker="embedded", hosts="node0", clock="manual") as first,
        pytest_flux.start(broker="embedded") as second,
    ):
        yield {"a": first, "b": second}


def process_state():
    return dict(os.environ), list(sys.path), list(sys.meta_path), socket.gethostname, socket.socket.connect


@pytest.mark.parametrize("names", ["aaa", "aab", "aba", "baa", "bab"])
def test_blocks_end_in_any_order(instances, names):
    for order in permutations(range(len(names))):
        before, blocks, inside = process_state(), {}, {}
        for index, name in enumerate(names):
            blocks[index] = instances[name].environ()
            blocks[index].__enter__()
            inside[index] = dict(os.environ), set(sys.path)
        for index in order:
            blocks.pop(index).__exit__(None, None, None)
            if blocks:
                environ, path = inside[max(blocks)]
                assert dict(os.environ) == environ, order
                assert set(sys.path) >= path - set(before[1]), order
        assert process_state() == before, order


def test_a_generator_keeps_its_instance_after_the_block_around_it(instances):
    def uris():
        with instances["b"].environ():
            while True:
                yield os.environ.get("FLUX_URI")

    before, generator = process_state(), uris()
    with instances["b"].environ():
        assert next(generator) == instances["b"].uri
    assert next(generator) == instances["b"].uri
    del generator
    assert process_state() == before


def test_stand_ins_of_a_block_that_ends_first(monkeypatch):
    monkeypatch.setenv("PATH", path := os.environ["PATH"])
    with pytest_flux.start(broker="embedded") as flux:
        first, second = flux.environ(), flux.environ()
        flux.program("early")
        first.__enter__()
        second.__enter__()
        late = flux.program("late")
        first.__exit__(None, None, None)
        second.__exit__(None, None, None)
        assert os.path.dirname(late.path) in os.environ["PATH"].split(":")
    assert os.environ["PATH"] == path


def test_threads_always_see_their_instance(instances):
    flux, before = instances["a"], process_state()
    # The first use connects, and the connection of a thread would count as a leak.
    expected = flux.env["FLUX_URI"]

    def look(_):
        with flux.environ():
            time.sleep(0.001)  # Let other threads enter and leave.
            return os.environ.get("FLUX_URI")

    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(look, range(60))) == {expected}
    assert process_state() == before


@pytest.mark.slow
def test_an_instance_does_not_inherit_the_scheduler_of_a_block(monkeypatch):
    monkeypatch.setenv("PYTEST_FLUX_SCHEDULER", "simple")
    with (
        pytest_flux.start(broker="embedded", scheduler="fluxion") as first,
        first.environ(),
        pytest_flux.start(broker="embedded") as second,
    ):
        assert second.lifecycle.run.variables()["PYTEST_FLUX_SCHEDULER"] == "simple"
