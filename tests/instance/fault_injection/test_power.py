"""The router and the resource module agree on the fake nodes that are switched off."""

import pytest


@pytest.mark.flux(broker="embedded", conf={"fake-resources": {"nnodes": 4}})
def test_a_node_stays_off_when_the_resource_module_is_reloaded(flux_instance):
    flux_instance.rpc("resource.fake-power", {"ranks": "2", "on": False})
    flux_instance.run("flux module remove sched-simple && flux module reload resource monitor-force-up", check=True)
    assert flux_instance.rpc("resource.status")["offline"] == "2"
    flux_instance.rpc("resource.fake-power", {"ranks": "2", "on": True})
    assert flux_instance.rpc("resource.status")["offline"] == ""
