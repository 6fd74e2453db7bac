"""The variables that tell a task which GPUs it may use."""

import pytest

import pytest_flux
from pytest_flux.embedded.broker.exec.gpus import GpuBinding
from pytest_flux.embedded.broker.exec.options import ShellFailure
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes, release_policy
from pytest_flux.protocol.hwloc import encode_topology

CUDA, ROCR = "CUDA_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES"
SHOW = "sh -c 'echo ${CUDA_VISIBLE_DEVICES-unset} ${ROCR_VISIBLE_DEVICES-unset}'"


def visible(options, gpus=(0, 2, 3), vendor="nvidia", *, is_constrained=False):
    """The variables of the second of three tasks, whose submitter has set both."""
    jobspec = {"attributes": {"system": {"shell": {"options": options}}}}
    environ = {CUDA: "inherited", ROCR: "inherited"}
    GpuBinding(jobspec, list(gpus), vendor, 3, is_constrained=is_constrained).apply(environ, 1)
    return {name: environ[name] for name in (CUDA, ROCR) if name in environ}


def test_affinity():
    assert visible({}) == {CUDA: "0,2,3"}
    assert visible({}, gpus=()) == {CUDA: "-1"}
    assert visible({"gpu-affinity": "off", "gpu-env": "invalid"}) == {CUDA: "inherited", ROCR: "inherited"}
    assert visible({"gpu-affinity": "per-task"}) == {CUDA: "2"}
    assert visible({"gpu-affinity": "map:3;0"}) == {CUDA: "0"}
    assert visible({"gpu-affinity": "map:1,0"}) == {CUDA: "0,1"}


def test_containment_renumbers_all_but_a_map():
    assert visible({}, is_constrained=True) == {CUDA: "0,1,2"}
    assert visible({"gpu-affinity": "per-task"}, is_constrained=True) == {CUDA: "1"}
    assert visible({"gpu-affinity": "map:3"}, is_constrained=True) == {CUDA: "3"}


def test_the_option_beats_the_vendor():
    assert visible({}, vendor="amd") == visible({"gpu-env": "amd"}) == {ROCR: "0,2,3"}
    assert visible({"gpu-env": "nvidia"}, vendor="amd") == visible({}, vendor=None) == {CUDA: "0,2,3"}


@pytest.mark.parametrize("value", ["intel", "AMD", 1, None, ["amd"]])
def test_invalid_option(value):
    with pytest.raises(ShellFailure):
        visible({"gpu-env": value})


def test_an_older_site_knows_only_cuda(monkeypatch):
    monkeypatch.setenv(site_environ.VERSION, "0.88.0")
    assert visible({"gpu-env": "invalid"}, vendor="amd") == {CUDA: "0,2,3", ROCR: "inherited"}


@pytest.fixture
def amd_topology(tmp_path):
    path = tmp_path / "amd.xml"
    path.write_text(encode_topology(2, 2).replace("10de", "1002"))
    return path


@pytest.mark.slow
@pytest.mark.since(changes.GPU_ENV)
def test_the_vendor_comes_from_the_topology(engine, amd_topology, monkeypatch):
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE", str(amd_topology))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM", "1")
    with pytest_flux.start(broker=engine) as flux:
        done = flux.run(f"export {CUDA}=7; for gpus in '' -g2; do flux run -o cpu-affinity=off $gpus {SHOW}; done")
    assert (done.stdout, done.stderr) == ("unset -1\nunset 0,1\n", "")


@pytest.mark.slow
@pytest.mark.since(changes.GPU_ENV)
def test_warning_for_gpus_that_the_topology_lacks(engine, tmp_path, monkeypatch):
    (tmp_path / "plain.xml").write_text(encode_topology(1, 0))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE", str(tmp_path / "plain.xml"))
    resource = {"noverify": True, "config": [{"hosts": "node", "cores": "0", "gpus": "0"}]}
    with pytest_flux.start(broker=engine, hosts="node", conf={"resource": resource}) as flux:
        done = flux.run(f"flux run -g1 {SHOW}")
    assert done.stdout == "0 unset\n"
    assert "GPU vendor unknown or mixed" in done.stderr


@pytest.mark.slow
def test_each_kind_of_fake_nodes_has_its_vendor(amd_topology):
    kinds = [
        {"nnodes": 2, "host-prefix": "green", "gpus-per-node": 2},
        {"nnodes": 2, "host-prefix": "red", "hwloc-xml-path": str(amd_topology)},
    ]
    with pytest_flux.start(conf={"fake-resources": {"kinds": kinds}}) as flux:
        for command in ("flux run -N1 -g2 --requires=rank:{}", "flux alloc -N1 --requires=rank:{} flux run -g2"):
            for rank, expected in {1: "0,1 unset\n", 2: "unset 0,1\n"}.items():
                done = flux.run(f"{command.format(rank)} {SHOW}")
                assert (done.stdout, done.stderr) == (expected, "")


CONSTRAINED_SITE = """
exec = {service = "sdexec", sdexec-constrain-resources = true}
resource.config = [{hosts = "node", cores = "0-1", gpus = "4-7"}]
"""


@pytest.mark.slow
@pytest.mark.parametrize(("version", "expected"), [(release_policy.NEWEST.since, "0,1"), ("0.88.0", "4,5")])
def test_a_site_that_confines_jobs_to_their_devices(tmp_path, version, expected):
    site = tmp_path / "site.toml"
    site.write_text(f'{CONSTRAINED_SITE}pytest-flux.flux-version = "{version}"')
    with pytest_flux.start(cluster=site) as flux:
        for command in ("flux run -g2", "flux alloc -n1 -g2 flux run -g2"):
            assert flux.run(f"{command} {SHOW}", check=True).stdout == f"{expected} unset\n"


@pytest.mark.slow
@pytest.mark.since(changes.SDEXEC_NEEDS_SERVICE)
def test_confinement_needs_sdexec(engine):
    with pytest_flux.start(broker=engine) as flux:
        for table in ({"sdexec-constrain-resources": True}, {"sdexec-properties": {}}):
            with pytest.raises(pytest_flux.FluxError, match=r'requires exec\.service="sdexec"'):
                flux.rpc("config.load", {"exec": table})
        flux.rpc("config.load", {"exec": {"sdexec-constrain-resources": False}})
