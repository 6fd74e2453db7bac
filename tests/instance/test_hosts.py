"""``hosts=`` names the nodes of the resource set, on real and embedded brokers."""

import socket

import pytest

import pytest_flux
from pytest_flux.protocol import changes
from pytest_flux.protocol.hwloc import encode_topology

pytestmark = [pytest.mark.slow, pytest.mark.since(changes.NODE_NAMES)]

HOSTS = "gpu[01-02]"


def nodes(flux, state="all"):
    return flux.run(
        f"flux resource list -s {state} -no '{{nodelist}} {{ncores}} {{ngpus}}'", check=True
    ).stdout.split()


@pytest.mark.parametrize(
    "settings",
    [{"pedantic": True}, {"cores": 5}, {"personality": "job"}, {"conf": {"resource": {"norestrict": True}}}],
    ids=str,
)
def test_nodes_have_the_names_and_the_same_counts_as_without(engine, settings):
    with pytest_flux.start(2, broker=engine, **settings) as flux:
        counts = nodes(flux)[1:]
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, **settings) as flux:
        assert nodes(flux) == [HOSTS, *counts]
        flux.run("flux run --requires=host:gpu02 true", check=True)
        flux.drain("gpu02")
        assert nodes(flux, "up")[0] == "gpu01"


@pytest.mark.parametrize("settings", [{}, {"cores": 5, "gpus": 2}, {"personality": "job", "cores": 5}], ids=str)
def test_reloading_the_resource_module_drains_nothing(engine, settings):
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, scheduler="simple", **settings) as flux:
        before = nodes(flux)
        flux.run("flux module remove sched-simple", check=True)
        for rank in (0, 1):
            flux.run(f"flux exec -r{rank} flux module reload resource", check=True)
        flux.run("flux module load sched-simple", check=True)
        flux.run("flux run -N2 true", check=True, timeout=30)
        assert nodes(flux, "up") == before
        # Jobs get the topology of cores=, and never one with the name of a node.
        path = flux.run("flux run printenv FLUX_HWLOC_XMLFILE").stdout.strip()
        assert path == (f"{flux.rundir}/pytest-flux-topology.xml" if settings else "")


def test_configured_resources_win(engine):
    resource = {"noverify": True, "config": [{"hosts": HOSTS, "cores": "0-6"}]}
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, conf={"resource": resource}) as flux:
        assert nodes(flux) == [HOSTS, "14", "0"]


def test_the_configuration_is_the_tests_own_and_so_are_resources_that_it_loads(engine):
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, scheduler="simple") as flux:
        assert flux.run("flux config get resource").returncode
        flux.kvs.put("resource.R", flux.run(f"flux R encode -r0-1 -c0-7 -H '{HOSTS}'", check=True).stdout)
        for command in ("remove sched-simple", "reload resource noverify", "load sched-simple"):
            flux.run(f"flux module {command}", check=True)
        assert nodes(flux) == [HOSTS, "16", "0"]


def test_a_wrapper_still_decides_what_is_discovered(engine, tmp_path):
    (tmp_path / "node.xml").write_text(encode_topology(9, 0))
    wrap = ["env", f"FLUX_HWLOC_XMLFILE={tmp_path}/node.xml", "HWLOC_THISSYSTEM=0"]
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, wrap=wrap) as flux:
        assert nodes(flux)[1] == "18"


@pytest.mark.system_flux
def test_wrap_env_gives_real_nodes_the_name_of_the_machine(system_flux):
    machine = socket.gethostname()
    with pytest_flux.start(broker=system_flux, hosts="gpu01", wrap="env") as flux:
        assert flux.run("flux getattr hostlist", check=True).stdout == "gpu01\n"
        assert flux.run("flux run flux hostlist -n0 local", check=True).stdout == f"{machine}\n"
        flux.run(f"flux alloc -N1 flux run --requires=host:{machine} true", check=True)


def test_wrap_env_keeps_the_names_with_cores(engine):
    with pytest_flux.start(broker=engine, hosts="gpu01", wrap="env", cores=1) as flux:
        assert nodes(flux)[0] == "gpu01"


@pytest.mark.parametrize("hosts", [HOSTS, None])
def test_saved_resources_win_and_are_not_drained(engine, tmp_path, hosts):
    with pytest_flux.start(2, broker=engine, hosts=HOSTS, cores=7, statedir=tmp_path):
        pass
    with pytest_flux.start(2, broker=engine, hosts=hosts, statedir=tmp_path, pedantic=True) as flux:
        flux.run("flux run -N2 true", check=True, timeout=60)
        assert nodes(flux, "up") == [HOSTS, "14", "0"]
