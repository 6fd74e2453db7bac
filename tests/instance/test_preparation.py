"""What an instance is launched with."""

from __future__ import annotations

import json
import os

import pytest_flux
from pytest_flux.protocol.resource_set import ResourceSet


def test_the_job_personality_has_two_fake_cores_per_node() -> None:
    """The broker uses the R file that was generated for it, regardless of the machine's core count."""
    with pytest_flux.start(size=2, broker="embedded", personality="job") as flux:
        path = flux.rpc("config.get", {})["resource"]["path"]
        with open(path, encoding="utf-8") as file:
            written = ResourceSet.decode(json.load(file))
        assert [node.cores.bit_count() for node in written.nodes.values()] == [2, 2]
        found = ResourceSet.decode(flux.rpc("resource.sched-status", {})["all"])
        assert found.nodes == written.nodes
        assert flux.submit(["true"], tasks=4, nodes=2).result().success
    assert not os.path.exists(path)
