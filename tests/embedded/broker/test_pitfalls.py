"""Behaviour of flux-core that these tests cannot provoke on real brokers. See also parity/test_pitfalls.py."""

import os

import pytest

import pytest_flux
from pytest_flux.embedded.broker.jobs.request import make_request
from pytest_flux.faults import fill_disk
from pytest_flux.protocol.fluid import kvs_key
from pytest_flux.protocol.resource_set import resources_from_config
from tests.findings.support import recorded


@pytest.mark.slow
def test_a_recovery_lists_jobs_of_other_users_only_on_request(tmp_path):
    with pytest_flux.start(broker="embedded", attrs={"statedir": tmp_path}) as first:
        job = first.submit(["true"])
        job.wait()
        key = kvs_key(job.id, "eventlog")
        first.kvs.put(key, first.kvs.get_text(key).replace(f'"userid":{os.getuid()}', '"userid":4242'))
    with recorded() as found, pytest_flux.start(broker="embedded", recovery=tmp_path) as second:
        assert second.run("flux jobs -an", check=True).stdout == ""
        assert second.run("flux jobs -Aano {userid}", check=True).stdout == "4242\n"
    assert any("only with -A" in each.fact for each in found)


@pytest.mark.slow
def test_a_recovery_opens_with_tables_that_flux_core_rejects(tmp_path):
    with pytest_flux.start(broker="embedded", attrs={"statedir": tmp_path}) as first:
        first.kvs.put("saved", "yes")
    conf = {"queues": {"a": {}, "b": {"parent": "a"}}}
    with pytest_flux.start(broker="embedded", recovery=tmp_path, conf=conf) as second:
        assert second.kvs.get_text("saved") == "yes"


@pytest.mark.slow
@pytest.mark.parametrize("command", ["flux kvs put --sync b=1", "flux content flush"])
def test_a_sync_fails_after_a_full_disk(command):
    with pytest_flux.start(broker="embedded") as flux:
        flux.faults.add(fill_disk(lasts=None))
        for _ in range(2):
            assert "No space left" in flux.run("flux kvs put --sync a=1").stderr
        flux.faults.end()
        with recorded() as found:
            assert flux.run(command).returncode == 1
    assert any("the disk has been full" in each.fact for each in found)


@pytest.mark.parametrize(("clock", "state"), [(None, "RUN"), ("manual", "INACTIVE")])
def test_a_mock_job_notices_a_lost_node_only_on_a_virtual_clock(clock, state):
    with pytest_flux.start(2, broker="embedded", clock=clock) as flux:
        job = flux.submit_mock("1h", nodes=2)
        job.wait("RUN")
        flux.kill(rank=1)
        flux.rpc("resource.monitor-waitup", {"up": 1})
        if clock:
            job.wait()
        assert job.state == state


@pytest.mark.parametrize(("version", "ranks"), [("0.83.1", [1]), ("0.84.0", [0, 1])])
def test_a_negated_host_name_is_a_property_only_at_older_sites(monkeypatch, version, ranks):
    monkeypatch.setenv("PYTEST_FLUX_SITE_VERSION", version)
    slot = {"type": "slot", "count": 1, "with": [{"type": "core", "count": 1}]}
    system = {"duration": 0, "constraints": {"properties": ["^n0"]}}
    request = make_request({"resources": [slot], "attributes": {"system": system}})
    wanted = request.wanted(resources_from_config([{"hosts": "n[0-1]", "cores": "0"}]))
    assert list(filter(wanted, [0, 1])) == ranks


@pytest.mark.slow
def test_fluxion_denies_an_unknown_key(tmp_path):
    script = """flux run --dry-run true | sed 's/"type": *"core"/&, "note": "x"/' >jobspec
        flux job status $(flux job submit jobspec)"""
    with recorded() as found, pytest_flux.start(broker="embedded", scheduler="fluxion") as flux:
        assert flux.run(script, cwd=tmp_path).returncode == 1
    assert any("the key 'note' in a resource" in each.fact for each in found)
