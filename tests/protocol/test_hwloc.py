"""Cores, gpus and the host in the XML of hwloc."""

from __future__ import annotations

import pytest

from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.hwloc import Topology
from pytest_flux.protocol.resource_set import Node
from tests.protocol.inputs import TOPOLOGY


def test_a_node_has_the_cores_and_gpus_of_its_topology() -> None:
    topology = Topology(TOPOLOGY)
    assert topology.node("n0") == Node("n0", cores=0b111, gpus=0b111)
    assert topology.hostname() == "somewhere"


@pytest.mark.parametrize(
    ("xml", "error_message"),
    [
        ("<topology>", "invalid hwloc topology: no element found"),
        ("<other/>", "invalid hwloc topology"),
        ('<!DOCTYPE topology [<!ENTITY a "b">]><topology><object/></topology>', "it defines entities"),
        ('<topology><object type="Machine"/></topology>', "the topology has no cores"),
    ],
)
def test_what_is_no_topology(xml: str, error_message: str) -> None:
    with pytest.raises(ProtocolError, match=error_message):
        Topology(xml).node("")
