"""Queues that name their hosts (``queues.NAME.hosts``)."""

import json
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.embedded.broker.resource.membership import with_membership
from pytest_flux.protocol import changes
from pytest_flux.protocol.errors import FluxError, ProtocolError
from pytest_flux.protocol.resource_set import Node, ResourceSet

NODES = {"fake-resources": {"nnodes": 4, "cores-per-node": 1, "host-prefix": "n"}}
QUEUES = {"debug": {"hosts": "n[2-3]"}, "quick": {"parent": "debug"}, "whole": {"hosts": "all"}}

pytestmark = pytest.mark.since(changes.QUEUE_HOSTS)


def nodes_of(flux, queue):
    return flux.run(f"flux resource list -s all -q {queue} -no {{nodelist}}", check=True).stdout.strip()


def flux_start(broker, *words, cwd):
    command = [sys.executable, "-m", "pytest_flux", f"--broker={broker}", "-s1", *words]
    return subprocess.run(command, cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)


def test_a_host_stands_for_all_of_its_ranks():
    resources = ResourceSet(dict(enumerate(Node(host, 1, 0) for host in "aab")), {"x": frozenset({2})})
    members = with_membership(resources, {"queues": {"q": {"hosts": "a"}, "r": {"hosts": "all"}, "s": {}}})
    assert members.properties == {"x": {2}, "+q": {0, 1}, "+r": {0, 1, 2}}
    assert resources.properties == {"x": {2}}


@pytest.mark.parametrize(("hosts", "words"), [("a,b", "invalid hosts: b; valid hosts: a"), ("a[1-", "expected")])
def test_invalid_hosts(hosts, words):
    with pytest.raises(ProtocolError, match=rf"queues\.q.*{words}"):
        with_membership(ResourceSet({0: Node("a", 1, 0)}), {"queues": {"q": {"hosts": hosts}}})


@pytest.mark.slow
def test_the_property_selects_nodes_but_is_hidden_and_not_stored(engine):
    with pytest_flux.start(broker=engine, conf={**NODES, "queues": QUEUES}) as flux:
        flux.start_queue()
        assert [nodes_of(flux, name) for name in QUEUES] == ["n[2-3]", "n[2-3]", "n[0-3]"]
        job = flux.submit_mock("1h", nodes=2, queue="quick")
        job.wait("RUN")
        assert job.info()["nodelist"] == "n[2-3]"
        assert "+debug" in flux.run("flux resource list -s all -no {properties}").stdout
        assert "+" not in flux.run("flux resource list -s all -no {propertiesx}", check=True).stdout
        assert "+debug" not in flux.run("flux kvs get resource.R", check=True).stdout
        assert flux.rpc("config.get")["queues"] == QUEUES
        flux.cancel_all()


@pytest.mark.slow
def test_new_hosts_take_effect_when_the_resources_are_loaded_again(engine, tmp_path):
    with pytest_flux.start(broker=engine, scheduler="simple", conf={**NODES, "queues": QUEUES}) as flux:
        config = flux.rpc("config.get")
        flux.rpc("config.load", {**config, "queues": {"debug": {"hosts": "n0"}}})
        assert nodes_of(flux, "debug") == "n[2-3]"
        (tmp_path / "R").write_text(flux.run("flux kvs get resource.R", check=True).stdout)
        flux.run("flux module remove sched-simple", check=True)
        flux.run(["flux", "resource", "reload", "--force", tmp_path / "R"], check=True)
        assert flux.rpc("resource.status")["R"]["execution"]["properties"] == {"+debug": "0"}

        flux.rpc("config.load", {**config, "queues": {"debug": {"hosts": "other"}}})
        with pytest.raises(FluxError, match="invalid hosts: other"):
            flux.rpc("resource.reload", {"path": str(tmp_path / "R"), "xml": False, "force": True})
        assert flux.rpc("resource.status")["R"]["execution"]["properties"] == {"+debug": "0"}
        flux.run("flux module load sched-simple", check=True)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", ["--conf=fake-resources.nnodes=2", "--conf=resource.norestrict=true"])
def test_an_unknown_host_stops_the_start(tmp_path, nodes):
    done = flux_start("embedded", nodes, "--conf=queues.a.hosts=nosuch.invalid", "echo", "started", cwd=tmp_path)
    assert (done.returncode, done.stdout) == (1, "")
    assert "invalid hosts: nosuch.invalid" in done.stderr


@pytest.mark.slow
def test_a_recovery_applies_the_hosts_to_the_saved_nodes(tmp_path):
    (tmp_path / "state").mkdir()
    (tmp_path / "site.toml").write_text('queues.a.hosts = "fake1"\nqueues.b.hosts = "gone"\n')
    flux_start("embedded", "-Sstatedir=state", "--conf=fake-resources.nnodes=2", "true", cwd=tmp_path)
    done = flux_start("embedded", "--recovery=state", "--config-path=site.toml", "flux resource R", cwd=tmp_path)
    assert json.loads(done.stdout)["execution"]["properties"] == {"+a": "1"}
    assert "invalid hosts: gone" in done.stderr
