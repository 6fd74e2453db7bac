"""How a nested instance is condensed, and how it reports a limit, without a broker."""

from __future__ import annotations

import pytest

from pytest_flux.embedded.broker.boot import tbon
from pytest_flux.embedded.broker.boot.condensed import describe_condensed
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.core.topology import Topology
from pytest_flux.embedded.broker.exec import limit_report
from pytest_flux.embedded.broker.exec.condensing import representatives
from pytest_flux.embedded.broker.exec.placement import Placement
from pytest_flux.environment import fake_node
from pytest_flux.protocol.taskmap import Block, Taskmap


@pytest.mark.parametrize(
    ("command", "expected"),
    [("flux start", (0,)), ("flux broker -s", (0,)), ("flux start -s2", ()), ("flux jobs", ()), ("other start", ())],
)
def test_only_the_brokers_of_one_instance_are_condensed(command, expected):
    jobspec = {
        "tasks": [{"command": command.split()}],
        "attributes": {"system": {"environment": {"PATH": "/missing"}}},
    }
    assert representatives(jobspec, Placement(None, [0, 1], Taskmap([Block(0, 2, 1)]), None)) == expected


@pytest.mark.parametrize(("topology", "critical"), [(None, "0-1"), ("kary:0", "0")])
def test_a_condensed_instance_describes_a_broker_on_each_node(monkeypatch, topology, critical):
    monkeypatch.setenv(fake_node.CONDENSED_HOSTS, "n[1-40]")
    attributes = Attributes()
    describe_condensed(attributes)
    tbon.configure(attributes, {"tbon": {"topo": topology}} if topology else {})
    tbon.describe(attributes, Topology("kary:2", 1), 0)
    names = "size", "hostlist", "broker.mapping", "broker.critical-ranks"
    assert list(map(attributes.get, names)) == ["40", "n[1-40]", "[[0,40,1,1]]", critical]


def test_a_limit_is_printed_if_there_is_no_test(tmp_path, capfd):
    attributes = Attributes()
    attributes.set("local-uri", f"local://{tmp_path}/local-0")
    attributes.set("jobid-path", "/test-1/f1/f2")
    attributes.set("instance-level", "2")
    limit_report.report_limit(attributes, 2, "too large")
    pytest.LineMatcher(capfd.readouterr().err.splitlines()).fnmatch_lines(["a limit*ended job f1/f2/?3: too large"])
